"""Background work that every member needs. The rest is outside the kernel, in trimaran_server.upkeep.

publication.py     publishes the member's name and client URLs
incarnation.py     records its data directory in the membership
version_keeper.py  raises and lowers the cluster version
progress.py        notices a disk that hangs, and writes that do not commit
"""

"""The disk: opens the stores, and decides what is written when. Start with persistence.py.

identity.py       the file that names the directory's member
repair_files.py   the files that a repair depends on
wrappers.py       applies wrapper plugins
checked_state.py  verifies what is read from the state store
saved_index.py    keeps the key index from a stop to the next start
spool.py          snapshots in temporary files
stores.py         the data directory, its stores and their threads
install.py        replaces the state with a peer's snapshot
persistence.py    the order of writes
disk_monitor.py   notices lost files and low space
"""

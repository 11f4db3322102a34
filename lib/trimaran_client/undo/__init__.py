"""Looking back and undoing, for the client and the command line. Everything by revision also works with etcd.

errors.py     the errors for points that cannot be read
times.py      times to revisions and back, and the oldest point that can be read
history.py    the changes of a range of keys, up to now
steps.py      what a revert would write
spool.py      those steps, between the preview and the writes
deletions.py  the keys that others have deleted since the preview
writer.py     the guarded writes
revert.py     the revert that a program uses
"""

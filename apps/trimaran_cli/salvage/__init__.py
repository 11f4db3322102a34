"""Rescues what verifies from a damaged data directory, into a new one. Everything here blocks.

Invariants: the source is only read; each key of the result is right, or the report says that it may not be; nobody gains
access; data that was encrypted is never written as plaintext.

report.py       what was lost, and what is doubtful
files.py        locks the source and copies it, so that everything else works on the copy
lmdb_file.py    reads the rows of an LMDB file without LMDB
sqlite_file.py  finds the records in the leaf pages of a SQLite file
stores.py       opens the copy of the state, and the scratch store
log.py          reads the intact entries of the log
buckets.py      reads and verifies leases, users and the rest
checksums.py    the checksums of records that are still readable
records.py      copies the records that verify, and finds those that are missing
history.py      what the missing records mean for each key
access.py       decides what becomes of users and roles
replay.py       applies log entries to the scratch store
rescue.py       builds the best state from all of these
run.py          the whole procedure
command.py      `trimaran salvage`
"""

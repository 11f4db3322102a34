"""Members over a shared log (hooks/order.py): the order of its entries, without links between members.

batch.py            the data of a batch
calls.py            appends and reads, over the log's socket or on threads
retry_timer.py      when a failed call may be repeated
appender.py         appends proposals, one batch at a time
progress.py         how far a member has come
snapshot.py         copies snapshots to and from the log
core.py             appends this member's proposals, and delivers the entries of all
cache_directory.py  the lock and the files of a state cache
cache.py            the state cache: a copy of the state on disk
resume.py           whether a member may continue from its state cache
downgrade.py        saves a snapshot after a downgrade
exchange.py         messages, heartbeats and snapshots between members
initial_state.py    the state of a new log
replication.py      what replaces a member's own log and list of members
responses.py        waits for the log's sockets
start.py            starts a member
"""

"""What a `Member` is made of. Each part knows only `MemberCore`, and the parts listed before it.

replication.py      a consensus or a shared log, behind one interface
halted.py           stands in for them during a repair
log_write.py        what the log store writes next
proposals.py        writes that wait for their outcome
reads.py            linearizable reads that wait for a quorum
value_reads.py      reads of evicted values, on another thread
peer_rpc_codec.py   the methods and the encoding of calls between members
peer_rpcs.py        makes and serves those calls
peer_conditions.py  which members a membership change may count on
leader_requests.py  entries that only the leader may propose
lease_timers.py     when leases expire, and when their time is saved
lease_entries.py    the entries that do so
closed_time.py      what a lease has left after a lone member was not running
overdue_leases.py   ends leases by elapsed time, before a request can see their keys
elapsed_time.py     which leases follow elapsed time, and their stored deadlines
log_deadlines.py    the same over a shared log, by its clock
lease_expiry.py     the leader's work on leases
applier.py          applies committed entries
"""

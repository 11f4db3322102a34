"""The services of the etcd v3 API. They turn authorized calls into proposals, reads and watches.

expiring.py   puts with a TTL
kv.py         ranges, puts, deletes, transactions, compaction
watch.py      many watches on one stream
renewals.py   lease renewals between members
lease.py      grants, revocations, renewals, lookups
cluster.py    the list of members
auth/         users, roles, permissions and signing in
maintenance/  alarms, status, snapshots, the journal and key rotation
"""

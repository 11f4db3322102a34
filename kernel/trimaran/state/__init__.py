"""The replicated state machine: takes log entries, changes the store, and returns outcomes. No I/O; deterministic.

`machine` applies entries. `checks`, `cost` and `leases.prepare_grant` are used before a request is proposed. `kv` and
`txn` also serve reads.
"""

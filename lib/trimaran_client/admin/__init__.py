"""The calls of an operator.

snapshot.py     the bytes of a member's snapshot
auth.py         `client.auth`
cluster.py      `client.cluster`
maintenance.py  `client.maintenance`
"""

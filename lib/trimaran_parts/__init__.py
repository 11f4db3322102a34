"""The parts of a node: code outside the kernel that uses its internals, and cannot be replaced.

This file imports none of them, so that a node loads only those that it uses.

upkeep/         keeps a member's data intact and its cluster in shape
maintenance/    etcd's Maintenance service
users/          etcd's Auth service
metrics/        the node's metrics, under their public names
shared_log/     replication through a shared log, such as PostgreSQL
autojoin/       automatic bootstrap, join and rejoin
callers/        clients inside a member that act as a caller
observers.py    the host of observer plugins
frontend_host/  the host of frontend plugins
service_host/   the host of services plugins
tasks/          the host of task plugins
assembly.py     collects all of these in the one object that the kernel loads
"""

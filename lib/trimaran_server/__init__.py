"""The server: makes a node of the kernel's replica, by adding etcd's services, the upkeep and the other kinds of plugin.

It uses the kernel's internals. This file imports nothing, so that a node loads only what it uses.
In this map and in those of the sub-packages, a row imports only the rows above it.

broadcast.py    one call to several members
pipeline/       the stages of every request, with admission checks and observers
callers/        clients inside a member that act as a caller
upkeep/         keeps a member's data intact and its cluster in shape
services/       the handlers of etcd's RPCs
metrics/        the node's metrics, under their public names
shared_log/     replication through a shared log, such as PostgreSQL
autojoin/       automatic bootstrap, join and rejoin
self_signed.py  the certificates of --auto-tls
node.py         a replica with all of these
plugins/        runs the frontends, services plugins and tasks of a node
lifecycle.py    opens, runs and closes a node
public.py       `open_node`, which shows only a node's public interface
"""

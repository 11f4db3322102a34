"""Starts nodes: for `trimaran serve`, inside a program, and as the host of a shared store.

shared/             `open_store`: the clients of a shared store, and what they agree on with its host
starting/           the start sequence
embedded/           `open_node`: a node in the program's own process

The remaining modules are that host:

process.py          settings for a process that only runs a node
client_log.py       hides an encrypted store's keys in the log of such a process
counters.py         tells clients which cached reads are outdated
sharing.py          listens in the data directory, and releases the locks of dead clients
server.py           `trimaran serve` as the host
ports.py            the ports that a host holds
closed_store.py     the settings of a host for commands
default_cache.py    the state cache of a host over a shared log
backup_failures.py  shows its clients that its uploads fail
succession.py       takes over from a running host
rollback.py         hands the store back to an earlier release
background.py       the background process
"""

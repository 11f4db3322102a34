"""The client API, for embedded nodes and remote endpoints. docs/client.md describes it.

Programs import it as `trimaran.client`. The names are listed in `__init__.pyi` and imported on first use, so
that a program loads only what it uses.
In this map and in those of the sub-packages, a row imports only the rows above it.

errors.py       all errors, by their public names
data/           arguments and results
codecs/         objects as values
process/        clocks, sockets, forks and logging
life/           tasks, deadlines, interrupted calls, and closing
threads/        runs a client in a thread of its own

calls/          the interface to a server; retries, scans and watches
leases/         grants, renews and revokes leases
keys/           puts with a TTL, counters and namespaces
admin/          `client.auth`, `client.cluster` and `client.maintenance`
undo/           `client.history` and `client.revert`
base_client.py  all of these as methods

locks/          sessions, locks, semaphores and elections
background/     calls a program's function in the background
queues/         queues and work queues
periodic/       periodic jobs
following/      local state that a watch keeps up to date
typed.py        `client.typed`
client.py       `Client` and `Session`
recipes/        barriers, caches and the other recipes

opening.py      `async with` or `await`, for any client
remote/         `connect`: the network
blocking/       everything above, for threads
embedded/       the backend for a node in this process
"""

from trimaran.lazy import lazy as _lazy

__getattr__, __dir__, __all__ = _lazy("trimaran_client")

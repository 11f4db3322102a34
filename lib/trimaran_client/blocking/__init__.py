"""The client for plain threads: it runs in its own thread, and any number of threads can call it and wait.

waiting.py         how a thread waits, and what ends its wait
pulling.py         async iterators, used from threads
blocks.py          async context managers, used from threads
kept.py            locks that last until a Django transaction ends
callbacks.py       the caller's functions, called from async code
binding.py         which async object an adapter calls in this process
adapters.py        what all classes here are built from
followers.py       adapters that open at their first use in each process
acquisitions.py    adapters for methods that acquire or release
routes.py          which thread runs a call
pool.py            connections on which a calling thread does its own I/O
direct.py          the route over those
direct_locks.py    locks and jobs on the calling thread
calling.py         calls of any RPC
watching.py        scans, watches and leases
typed.py           the typed view
operating.py       `cluster`, `maintenance` and `auth`
undoing.py         histories and reverts
sessions.py        sessions, locks and elections
lock.py            `client.lock`
handles.py         periodic jobs and consumers
queues.py          queues and work queues
client.py          `BlockingClient`
recipes.py         barriers, `stm` and snapshots
prefix_recipes.py  mirrors, naming, caches and leasing
remote_client.py   `connect_blocking`
"""

from trimaran.lazy import lazy as _lazy

__getattr__, __dir__, __all__ = _lazy("trimaran_client.blocking")

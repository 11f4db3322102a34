"""Recipes, built from keys, leases, watches and transactions. They work with every client.

docs/recipes.md describes them. Programs import them as `trimaran.recipes`. The names are listed in `__init__.pyi`;
those for threads are defined in trimaran_client.blocking. Each is imported on first use, because restoring a snapshot
imports the kernel and a queue does not. Locks, sessions, elections and namespaces are methods of the client; their
classes are here for annotations and `except`.

rwmutex.py          a lock for many readers or one writer
barrier.py          clients wait while a key exists
double_barrier.py   clients enter and leave together
transactional.py    `stm`
ordering.py         reads that never go back in time
mirror.py           follows a prefix, and copies it to another store
naming.py           the addresses of a service
catching_up.py      whether a copy is current when no event arrives
cache.py            a local copy of a prefix
leasing_owned.py    the keys that a leasing client owns
leasing_session.py  its lease
leasing_kv.py       its reads and writes
snapshot.py         saves a snapshot as a file
tracing.py          a span for each call
"""

from trimaran.lazy import lazy as _lazy

__getattr__, __dir__, __all__ = _lazy("trimaran_client.recipes")

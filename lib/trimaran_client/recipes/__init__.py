"""Tools for coordination that fewer programs need, and the errors of locks and queues, such as LockLost and QueueEmpty.

>>> try:
...     with store.work_queue("emails").take(timeout_s=0) as job:
...         print(job.value)
... except trimaran.recipes.QueueEmpty:
...     print("nothing to do")
nothing to do

Locks, queues, sessions, elections and namespaces are methods of the store; their classes are here
for annotations and `except`. The names with `Blocking` or `_blocking` are for a blocking store, and
have the examples. The others are for an async one.

    BlockingBarrier, BlockingDoubleBarrier    make processes wait for each other
    BlockingRWMutex                           a lock for many readers or one writer
    BlockingCache, leasing_blocking           read from a local copy
    BlockingEndpointManager                   register and discover the addresses of a service
    stm_blocking                              run a function as a transaction
    copy_blocking                             copy a prefix to another store
    save_snapshot_blocking, restore_snapshot  save the store to a file, and make a new one from it

The rest of this text is for contributors. The names are listed in `__init__.pyi`, and imported on
first use. The blocking ones are defined in trimaran_client.blocking. trimaran/recipes.pyi adds those
that read and restore snapshots.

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
scan.py             finds locks, periodic jobs and queues by their keys
snapshot.py         saves a snapshot as a file
tracing.py          a span for each call
"""

from trimaran.lazy import lazy as _lazy

__getattr__, __dir__, __all__ = _lazy("trimaran_client.recipes")

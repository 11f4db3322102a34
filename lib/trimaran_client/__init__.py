"""The client API, for embedded nodes and remote endpoints. docs/client.md describes it.

Programs import it as `trimaran.client`. The names are listed in `__init__.pyi` and imported on first use, so
that a program loads only what it uses.
In this map and in those of the sub-packages, a row imports only the rows above it.

values.py              the results of calls
requests.py            operations and comparisons
values_auth.py         permissions, and the auth status
values_cluster.py      members
values_maintenance.py  alarms, statuses and hashes
wire.py                between those and the API's messages
errors.py              all errors, by their public names
named.py               a `repr` with the object's name
kinds.py               detects the wrong kind of client or function
durations.py           seconds or a timedelta
wall_clock.py          how far recipes trust the time of day
batching.py            divides operations into transactions
aliases.py             lets a pydantic model read what it writes
round_trip.py          compares a value with what a codec reads back
codec.py               text, JSON, models and dataclasses as values

without_loop.py        runs a coroutine on the calling thread
system.py              clocks, randomness and sockets
file_locks.py          locks that show which processes are alive
forking.py             which process owns an object
lifetime.py            an object works only while it is open
closed.py              rejects calls after closing, or from another loop
django_connections.py  Django's database connections and transactions
log_relay.py           the loggers, whose handlers stay out of the client's thread
notifier.py            wakes all tasks that wait for a change
asyncio_tasks.py       background tasks under asyncio
system_tasks.py        background tasks under trio
tasks.py               the background tasks of an object
timeouts.py            the deadline of a call
in_progress.py         the jobs and runs that a stop waits for
holders.py             the locks in use, which a close waits for
closing.py             what a client has running, and the stages of its close
detached.py            interrupted calls, and clean-ups
threads/               runs a client in a thread of its own

backend.py             the interface between a client and its server
outage.py              repeats calls during an outage
scanning.py            reads a range in pages
resuming.py            resumes a watch after an outage
watching.py            watches
responses.py           the responses of a streaming RPC
lease_expiry.py        until when a holder may rely on its lease
renewals.py            the loop that renews leases
leasing.py             grants, holds and revokes a lease
expiring_rpc.py        a put with a TTL as one request
expiring_fallback.py   the same in etcd's requests
expiring.py            chooses between those two
counting.py            atomic counters
namespace.py           a backend that puts a prefix before every key
snapshot.py            the bytes of a member's snapshot
auth.py                `client.auth`
cluster.py             `client.cluster`
maintenance.py         `client.maintenance`
undo/                  `client.history` and `client.revert`
base_client.py         all of these as methods

locks/                 sessions, locks, semaphores and elections
background/            calls a program's function in the background
queues/                queues and work queues
periodic/              periodic jobs
following/             local state that a watch keeps up to date
typed.py               `client.typed`
client.py              `Client` and `Session`
recipes/               barriers, caches and the other recipes

opening.py             `async with` or `await`, for any client
remote/                `connect`: the network
blocking/              everything above, for threads
embedded/              the backend for a node in this process
"""

from trimaran.lazy import lazy as _lazy

__getattr__, __dir__, __all__ = _lazy("trimaran_client")

"""For counts.py: the work of a thread that calls the blocking client or runs an async one, without that of the member."""

from functools import partial
from itertools import count
from unittest.mock import patch

import trio
import trio.testing

import trimaran
from tests.apps.host.shared.hosts import until
from tests.benchmark import locks
from trimaran_client.locks import spare_leases

_CALLS = {
    "get": lambda client: client.get("key"),
    "put": lambda client: client.put("key", b"v" * 256),
}
WORKS = {f"Calling thread, {call}, {way}": (call, way) for call in _CALLS for way in ("embedded", "Unix socket")}
#: Each returns the call to count.
_SHARED = {
    "repeated get": lambda store: partial(store.get, "key"),
    "first get": lambda store: partial(next, map(store.get, map(str, count()))),
    "typed get": lambda store: partial(store.typed(str).get, "key"),
    "peek": lambda store: partial(trimaran.recipes.BlockingCache(store, "key").peek, "key"),
    "lock": lambda store: partial(locks.lock, store),
    "job": lambda store: partial(locks.job, store.work_queue("queue", ttl_s=60)),
}
WORKS |= {f"Calling thread, {call}, shared": (call, "shared") for call in _SHARED}
WORKS |= {f"Async client, {call}": (call, "async") for call in ("lock", "job")}


def measure(name, folder, counter):
    (call, way), url = WORKS[name], f"unix://{folder}/socket"
    if way == "shared":
        with (
            trimaran.open_store_blocking(f"{folder}/data") as store,
            patch("trimaran_client.locks.block.UNWATCHED_S", 600),
        ):
            until(lambda: store._inner.backend.caller.cache)
            _CALLS["put"](store)
            return _median(counter, _SHARED[call](store))
    with (
        trimaran.open_node_blocking(storage="memory", listen_client_urls=url) as node,
        trimaran.connect_blocking(url) as remote,
    ):
        if way == "async":
            with patch.multiple(spare_leases, REUSE_SHARE=100, REUSE_S_MAX=600):
                _, few, many = (counter(partial(_repeat, url, call, times)) for times in (2, 2, 52))
            return (many - few) / 50
        _CALLS["put"](remote)
        return _median(counter, partial(_CALLS[call], node if way == "embedded" else remote))


def _repeat(url, call, times):
    """The loop's clock stands still, so that a slow machine starts no watch or renewal."""

    async def main():
        async with trimaran.connect(url) as client:
            queue = client.work_queue("queue", ttl_s=600)
            for _ in range(times):
                if call == "job":
                    await queue.enqueue(b"job")
                async with queue.take() if call == "job" else client.lock("lock", ttl_s=600):
                    pass

    trio.run(main, clock=trio.testing.MockClock())


def _median(counter, call):
    """Some calls open a connection, or wait for the member on purpose."""
    return float(sorted(counter(call) for _ in range(41))[20])

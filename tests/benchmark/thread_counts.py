"""For counts.py: the work of a thread that calls the blocking client, without that of the member."""

from functools import partial
from itertools import count

import trimaran
from tests.plugins.client.shared.hosts import until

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
}
WORKS |= {f"Calling thread, {call}, shared": (call, "shared") for call in _SHARED}


def measure(name, folder, counter):
    (call, way), url = WORKS[name], f"unix://{folder}/socket"
    if way == "shared":
        with trimaran.open_store_blocking(f"{folder}/data") as store:
            until(lambda: store.inner.backend.caller.cache)
            _CALLS["put"](store)
            return _median(counter, _SHARED[call](store))
    with (
        trimaran.open_node_blocking(storage="memory", listen_client_urls=url) as node,
        trimaran.connect_blocking(url) as remote,
    ):
        _CALLS["put"](remote)
        return _median(counter, partial(_CALLS[call], node if way == "embedded" else remote))


def _median(counter, call):
    """Some calls open a connection, or wait for the member on purpose."""
    return float(sorted(counter(call) for _ in range(41))[20])

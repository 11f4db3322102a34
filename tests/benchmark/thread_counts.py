"""For counts.py: the work of a thread that calls the blocking client, without that of the member."""

from functools import partial

import trimaran

_CALLS = {
    "get": lambda client: client.get("key"),
    "put": lambda client: client.put("key", b"v" * 256),
}
WORKS = {f"Calling thread, {call}, {way}": (call, way) for call in _CALLS for way in ("embedded", "Unix socket")}


def measure(name, folder, counter):
    """The median call, because some open a connection, or wait for the member on purpose."""
    (call, way), url = WORKS[name], f"unix://{folder}/socket"
    with (
        trimaran.open_node_blocking(storage="memory", listen_client_urls=url) as node,
        trimaran.connect_blocking(url) as remote,
    ):
        _CALLS["put"](remote)
        return float(
            sorted(counter(partial(_CALLS[call], node if way == "embedded" else remote)) for _ in range(41))[20]
        )

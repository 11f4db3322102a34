"""Reads that stay on the calling thread."""

import threading
from types import SimpleNamespace

from tests.apps.host.shared.hosts import until
from trimaran.recipes import BlockingCache


def test_typed_get_and_peek_start_no_task_in_the_clients_thread(node, monkeypatch):
    client = node.client
    client.put("k", b"1")
    with BlockingCache(client, "k") as cache, monkeypatch.context() as patch:
        patch.setattr(client._portal, "begin", None)
        assert (client.typed(int).get("k"), cache.peek("k").kv.value) == (1, b"1")


def test_programs_own_codec_stays_in_the_clients_thread(node):
    """It may not be thread-safe."""
    node.client.put("k", b"")
    codec = SimpleNamespace(decode=lambda _: threading.current_thread())
    assert node.client.typed(codec).get("k") is not threading.current_thread()


def test_peek_does_not_see_half_of_an_update(node, monkeypatch):
    def pause(_event):
        paused.set()
        until(lambda: client._portal.calls > calls or peeked)

    client, paused, peeked = node.client, threading.Event(), []
    with BlockingCache(client, "k") as cache:
        monkeypatch.setattr(cache._inner, "_keep", pause)
        calls = client._portal.calls
        (writer := threading.Thread(target=client.put, args=("k", b"new"))).start()
        until(paused.is_set)
        peeked.append(peek := cache.peek("k"))
        writer.join()
    assert peek.revision == peek.kv.mod_revision

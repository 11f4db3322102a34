"""Events and keys are sent to threads in batches, but progress is counted for each one."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.lib.client.blocking.ends import BlockingEnd, in_thread, until
from tests.lib.client.ends import SOON_S
from trimaran_client import Put


def test_watch_resumes_after_the_last_event_a_thread_took(threads_end: BlockingEnd) -> None:
    """`next_revision` counts what the thread has taken, not the whole batch that was sent to it."""
    key = threads_end.key
    client = threads_end.client
    with client.watch_prefix(key("n/")) as watch:
        begun = watch.next_revision
        first = client.txn(success=[Put(key(f"n/{n}"), b"v") for n in range(3)]).revision
        second = client.put(key("n/3"), b"v").revision
        assert watch.next_revision == begun
        seen = []
        for _ in range(4):
            event = watch.next(SOON_S)
            seen.append((event.kv.key.decode(), watch.next_revision))
        assert seen == [
            (key("n/0"), first),
            (key("n/1"), first),
            (key("n/2"), first + 1),
            (key("n/3"), second + 1),
        ]
        with client.watch_prefix(key("n/"), start_revision=seen[1][1]) as again:
            assert [again.next(SOON_S).kv.key.decode() for _ in range(4)] == [key(f"n/{n}") for n in range(4)]


def test_watch_resumes_from_a_progress_notification(threads_end: BlockingEnd) -> None:
    key = threads_end.key
    client = threads_end.client
    with client.watch(key("k")) as watch:
        other = client.put(key("other"), b"v").revision
        taken = in_thread(watch.next)  # must skip the progress notification and return the event
        watch.request_progress()
        until(lambda: watch.next_revision > other)
        client.put(key("k"), b"v")
        assert taken.result(SOON_S).kv.key.decode() == key("k")


@pytest.mark.parametrize("page_size", [1, 3, 100])
def test_scan_yields_each_key_once_across_threads(threads_end: BlockingEnd, page_size: int) -> None:
    key = threads_end.key
    client = threads_end.client
    client.txn(success=[Put(key(f"s/{n}"), b"v") for n in range(8)])
    names = [key(f"s/{n}") for n in range(8)]
    assert [kv.key.decode() for kv in client.scan(key("s/"), page_size=page_size)] == names
    scan = client.scan(key("s/"), page_size=page_size)
    with ThreadPoolExecutor(3) as threads:
        taken = [threads.submit(lambda: [kv.key.decode() for kv in scan]) for _ in range(3)]
    assert sorted(name for each in taken for name in each.result()) == names

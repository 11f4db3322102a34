"""Jobs run in their order: in a thread, or, if they are short and the disk is fast, in the event loop."""

from __future__ import annotations

import threading
from collections.abc import Callable
from types import SimpleNamespace

import pytest
import trio

from trimaran.runtime.base import worker as worker_module
from trimaran.runtime.base.worker import Worker


def here(done: list[str], name: str) -> Callable[[], str]:
    def job() -> str:
        done.append(name)
        return threading.current_thread().name

    return job


def test_a_short_job_is_done_in_place_and_others_on_the_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(worker_module, "IN_PLACE_S", 1000.0)

    async def main() -> None:
        worker, done, results = Worker("away"), [], []  # type: ignore[var-annotated]
        worker.submit(here(done, "a"), results.append, short=True)
        assert results == [threading.current_thread().name], "before submit has returned"
        assert await worker.run(here(done, "b")) == "away"
        await worker.close()

    trio.run(main)


def test_a_short_job_does_not_overtake_one_that_was_handed_over(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(worker_module, "IN_PLACE_S", 1000.0)

    async def main() -> None:
        worker, done = Worker("away"), []
        go, finished = threading.Event(), trio.Event()

        def slow() -> None:
            go.wait(30)
            done.append("slow")

        worker.submit(slow, lambda _: None)
        worker.submit(here(done, "short"), lambda _: finished.set(), short=True)
        assert done == []
        go.set()
        await finished.wait()
        assert done == ["slow", "short"]
        await worker.close()

    trio.run(main)


def test_a_disk_that_turns_slow_sends_jobs_to_the_thread_until_it_is_quick_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The time of most jobs decides: one slow job changes nothing."""
    clock = SimpleNamespace(now=0.0)
    monkeypatch.setattr(worker_module, "monotonic", lambda: clock.now)
    quick_s, slow_s = worker_module.IN_PLACE_S / 4, worker_module.IN_PLACE_S * 4

    async def main() -> None:
        worker = Worker("away")

        async def where(took_s: float) -> str:
            finished = trio.Event()
            results: list[object] = []

            def job() -> str:
                clock.now += took_s
                return threading.current_thread().name

            def done(result: object) -> None:
                results.append(result)
                finished.set()

            worker.submit(job, done, short=True)
            await finished.wait()
            return str(results[0])

        own = threading.current_thread().name
        assert [await where(took_s) for took_s in [quick_s] * 20 + [slow_s] + [quick_s] * 20] == [own] * 41
        slow = [await where(slow_s) for _ in range(20)]
        turned = slow.index("away")
        assert 1 < turned < 10
        assert set(slow[turned:]) == {"away"}
        clock.now += worker_module.TRY_AGAIN_S
        assert [await where(slow_s) for _ in range(3)] == [own, "away", "away"], "tried, and still slow"
        clock.now += worker_module.TRY_AGAIN_S
        assert {await where(quick_s) for _ in range(20)} == {own}
        await worker.close()

    trio.run(main)


def test_exception_of_an_inline_job_is_its_result() -> None:
    async def main() -> None:
        worker, results = Worker("away"), []  # type: ignore[var-annotated]

        def fails() -> None:
            raise OSError("no room")

        worker.submit(fails, results.append, short=True)
        assert [str(result) for result in results] == ["no room"]
        await worker.close()

    trio.run(main)


def test_short_job_that_hangs_does_not_block_the_loop_of_a_cluster_member(monkeypatch):
    async def main():
        worker, done, results = Worker("away"), [], []
        worker.may_block = False
        with monkeypatch.context() as patch:
            patch.setattr(worker_module, "WAIT_S", 30.0)
            worker.submit(here(done, "fast"), results.append, short=True)
        assert results == ["away"], "before submit has returned"
        go = threading.Event()
        worker.submit(lambda: go.wait(30), results.append, short=True)
        worker.submit(here(done, "behind it"), results.append, short=True)
        assert results == ["away"]
        go.set()
        await worker.close()
        assert results == ["away", True, "away"]

    trio.run(main)

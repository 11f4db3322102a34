"""A held signal: the code that holds it does the waiting task's work itself."""

from __future__ import annotations

import trio
import trio.testing

from trimaran.runtime.base.signal import Signal


async def _count(signal: Signal, wakes: list[None]) -> None:
    while True:
        await signal.wait()
        wakes.append(None)


def test_signal_set_during_a_hold_is_taken_without_a_wakeup() -> None:
    async def main() -> None:
        signal, wakes = Signal(), list[None]()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_count, signal, wakes)
            await trio.testing.wait_all_tasks_blocked()
            signal.hold()
            signal.set()
            assert signal.take()
            await trio.testing.wait_all_tasks_blocked()
            assert not wakes
            signal.hold()
            assert not signal.take(), "it was taken before"
            signal.set()
            await trio.testing.wait_all_tasks_blocked()
            assert len(wakes) == 1, "after the hold it wakes as ever"
            nursery.cancel_scope.cancel()

    trio.run(main)

"""Lets a trio task wait for a member's steps (member/base/steps.py)."""

from __future__ import annotations

from typing import Any

import trio

from trimaran.member.base.steps import Future, Steps, Wait, run


async def wait_for(wait: Wait) -> Any:
    """The value of one wait. A checkpoint."""
    future, is_set = Future(), trio.Event()
    future.wait(lambda _: is_set.set())
    wait(future.set)
    await is_set.wait()
    return future.value


async def run_steps(steps: Steps) -> Any:
    """Their result, or their exception. They are closed if the task is cancelled."""
    ended = Future()

    def guarded() -> Steps:
        try:
            ended.set(((yield from steps), None))
        except Exception as error:
            ended.set((None, error))

    running = run(guarded())
    try:
        result, error = await wait_for(ended.wait)
    finally:
        running.cancel()
    if error is not None:
        raise error
    return result

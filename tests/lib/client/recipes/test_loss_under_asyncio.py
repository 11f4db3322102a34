"""`cancel_on_loss` by asyncio's rules: it cancels once, raises the loss, and never swallows the program's cancellation."""

from __future__ import annotations

import asyncio
import sys
from contextlib import nullcontext, suppress
from functools import wraps

import anyio
import pytest

from trimaran.recipes import LockLost, SessionLost
from trimaran_client.locks.loss import Loss


@pytest.fixture(autouse=True)
def checks_in_every_turn(monkeypatch):
    monkeypatch.setattr("trimaran_client.locks.cancelling._CHECK_S", 0)


def in_asyncio(test):
    @wraps(test)
    def run(**arguments):
        asyncio.run(test(**arguments))

    return run


async def turns(count=10):
    for _ in range(count):
        await asyncio.sleep(0)


async def fail():
    raise ValueError


async def nothing():
    pass


async def handle_failed_task_group():
    with suppress(ExceptionGroup):
        async with asyncio.TaskGroup() as group:
            group.create_task(fail())


async def catch_a_cancellation():
    asyncio.current_task().cancel()
    with suppress(asyncio.CancelledError):
        await asyncio.sleep(0)


async def wait_then_clean_up(done):
    try:
        await asyncio.Event().wait()
    finally:
        await turns(4)
        done.append("cleaned up")


async def spin_then_clean_up(done):
    try:
        await turns(1000)
    finally:
        await turns(4)
        done.append("cleaned up")


async def in_task_group(done):
    async with asyncio.TaskGroup() as group:
        group.create_task(wait_then_clean_up(done))


async def in_child_task(done):
    await asyncio.create_task(wait_then_clean_up(done))


async def in_gather(done):
    await asyncio.gather(wait_then_clean_up(done), return_exceptions=True)


async def in_timeout_handler(done):
    try:
        async with asyncio.timeout(0):
            await asyncio.Event().wait()
    except TimeoutError:
        await wait_then_clean_up(done)


async def in_gather_of_an_error_handler(done):
    try:
        await fail()
    except ValueError:
        await in_gather(done)


async def in_generator(done):
    async def items():
        yield await wait_then_clean_up(done)

    await anext(items(), None)


each_start = pytest.mark.parametrize("start", [nothing, handle_failed_task_group, catch_a_cancellation])
each_body = pytest.mark.parametrize(
    "body",
    [
        wait_then_clean_up,
        spin_then_clean_up,
        in_task_group,
        in_child_task,
        in_gather,
        in_timeout_handler,
        in_gather_of_an_error_handler,
        in_generator,
    ],
)


def require_working_timeout(start):
    if start is not nothing and sys.version_info < (3, 11, 3):
        pytest.skip("this asyncio.timeout raises CancelledError in a task that has been cancelled before")


async def holder(loss, start, body, done):
    async def hold():
        with loss.cancelling():
            await start()
            await body(done)

    task = asyncio.create_task(hold())
    await turns(20)
    return task


@each_start
@each_body
@in_asyncio
async def test_clean_up_completes_and_the_loss_is_raised(start, body):
    if body is in_timeout_handler:
        require_working_timeout(start)
    task = await holder(loss := Loss(LockLost), start, body, done := [])
    count = task.cancelling()
    loss.report("lost")
    with pytest.raises(LockLost):
        await task
    assert (done, task.cancelling()) == (["cleaned up"], count)


@each_start
@each_body
@pytest.mark.parametrize("is_loss_first", [False, True])
@in_asyncio
async def test_cancellation_of_the_program_is_raised_in_any_turn_near_the_loss(start, body, is_loss_first, monkeypatch):
    monkeypatch.undo()  # the checks must be further apart than the turns in which an error passes between tasks
    for distance in range(5):
        task = await holder(loss := Loss(LockLost), start, body, [])
        loss.report("lost") if is_loss_first else task.cancel()
        await turns(distance)
        task.cancel() if is_loss_first else loss.report("lost")
        await asyncio.wait([task])
        assert task.cancelled(), distance


@each_start
@pytest.mark.parametrize("is_nested", [False, True])
@pytest.mark.parametrize("is_cancelled_too", [False, True])
@pytest.mark.parametrize("distance", range(5))
@in_asyncio
async def test_loss_during_the_clean_up_of_a_timeout(start, is_nested, is_cancelled_too, distance, monkeypatch):
    async def body(timeouts):
        with suppress(TimeoutError), loss.cancelling() if is_nested else nullcontext():
            async with asyncio.timeout(None) as timeout:
                timeouts.append(timeout)
                await wait_then_clean_up([])
        await asyncio.Event().wait()

    require_working_timeout(start)
    monkeypatch.undo()
    task = await holder(loss := Loss(LockLost), start, body, timeouts := [])
    timeouts[0].reschedule(0)
    if is_cancelled_too:
        task.cancel()
    await turns(distance)
    loss.report("lost")
    with pytest.raises(asyncio.CancelledError if is_cancelled_too else LockLost):
        await task


@in_asyncio
async def test_loss_interrupts_the_endless_clean_up_of_a_timeout(monkeypatch):
    async def body(done):
        async with asyncio.timeout(0):
            try:
                await asyncio.Event().wait()
            finally:
                await wait_then_clean_up(done)

    monkeypatch.setattr("trimaran_client.locks.cancelling._DEFER_S", 0.01)
    task = await holder(loss := Loss(LockLost), catch_a_cancellation, body, done := [])
    loss.report("lost")
    await asyncio.gather(task, return_exceptions=True)
    assert done == ["cleaned up"]


@pytest.mark.parametrize("distance", range(4))
@pytest.mark.parametrize("order", [1, -1])
@in_asyncio
async def test_nested_blocks_cancel_once_and_raise_the_outer_loss(distance, order):
    async def body(done):
        try:
            with inner.cancelling():
                await wait_then_clean_up(done)
        finally:
            await turns()
            done.append("outer")

    outer, inner = Loss(SessionLost), Loss(LockLost)
    task = await holder(outer, nothing, body, done := [])
    for loss in [outer, inner][::order]:
        loss.report("lost")
        await turns(distance)
    with pytest.raises(SessionLost):
        await task
    assert (done, task.cancelling()) == (["cleaned up", "outer"], 0)


async def lose_inside(loss):
    with loss.cancelling():
        loss.report("lost")
        await asyncio.Event().wait()


@in_asyncio
async def test_inner_losses_can_be_handled_before_and_during_the_outer_clean_up():
    with pytest.raises(SessionLost), (outer := Loss(SessionLost)).cancelling():  # noqa: PT012
        with pytest.raises(LockLost):
            await lose_inside(Loss(LockLost))
        outer.report("lost")
        try:
            await asyncio.Event().wait()
        finally:
            with pytest.raises(LockLost):
                await lose_inside(Loss(LockLost))
    assert not asyncio.current_task().cancelling()


@in_asyncio
async def test_block_that_ends_first_is_not_cancelled_afterwards():
    with (loss := Loss(LockLost)).cancelling():
        loss.report("lost")
    await turns()
    assert not asyncio.current_task().cancelling()


@in_asyncio
async def test_loss_is_raised_even_if_the_body_catches_the_cancellation():
    async def body(done):
        with suppress(asyncio.CancelledError):
            await wait_then_clean_up(done)

    task = await holder(loss := Loss(LockLost), nothing, body, [])
    loss.report("lost")
    with pytest.raises(LockLost):
        await task


@each_start
@in_asyncio
async def test_body_that_drops_the_cancellation_is_cancelled_again(start):
    async def body(done):
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        await wait_then_clean_up(done)

    task = await holder(loss := Loss(LockLost), start, body, done := [])
    loss.report("lost")
    with pytest.raises(LockLost):
        await task
    assert done == ["cleaned up"]


@in_asyncio
async def test_earlier_cancellation_in_a_variable_is_not_taken_for_a_clean_up():
    async def body(done):
        result_of_a_child = asyncio.CancelledError()
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        await wait_then_clean_up(done)
        return result_of_a_child

    task = await holder(loss := Loss(LockLost), nothing, body, [])
    loss.report("lost")
    with pytest.raises(LockLost):
        await task


@in_asyncio
async def test_outer_loss_is_raised_if_an_inner_clean_up_replaces_the_cancellation():
    async def body(done):
        with suppress(ValueError), (inner := Loss(LockLost)).cancelling():
            inner.report("lost")
            try:
                await asyncio.Event().wait()
            finally:
                outer.report("lost")
                await fail()
        await wait_then_clean_up(done)

    with pytest.raises(SessionLost):
        await (await holder(outer := Loss(SessionLost), nothing, body, []))


@each_start
@in_asyncio
async def test_loss_is_raised_if_the_clean_up_awaits_a_task_that_it_has_cancelled(start):
    async def body(done):
        worker = asyncio.create_task(wait_then_clean_up(done))
        try:
            await asyncio.Event().wait()
        finally:
            worker.cancel()
            await worker

    task = await holder(loss := Loss(LockLost), start, body, [])
    loss.report("lost")
    with pytest.raises(LockLost):
        await task


@in_asyncio
async def test_cancel_scopes_around_the_block_and_its_own_still_work():
    with Loss(LockLost).cancelling() as own:
        own.cancel()
        await asyncio.Event().wait()
    with anyio.move_on_after(0) as around:
        await lose_inside(Loss(LockLost))
    await turns()
    assert (own.cancelled_caught, around.cancelled_caught, asyncio.current_task().cancelling()) == (True, True, 0)


async def task_group_whose_child_fails_when_cancelled(loss):
    async def child():
        try:
            loss.report("lost")
            await asyncio.Event().wait()
        finally:
            raise ValueError("the last rows were not written")

    async with asyncio.TaskGroup() as group:
        group.create_task(child())


@in_asyncio
async def test_errors_of_a_cancelled_task_group_are_raised_after_the_clean_up_around_it():
    loss, cleaned = Loss(LockLost), []
    with pytest.raises(ExceptionGroup) as raised, loss.cancelling():  # noqa: PT012
        try:
            await task_group_whose_child_fails_when_cancelled(loss)
        finally:
            await turns(100)
            cleaned.append(True)
    assert raised.group_contains(ValueError, match="the last rows")
    assert cleaned or sys.version_info >= (3, 13)  # since then, the TaskGroup itself cancels the clean-up


@in_asyncio
async def test_body_that_keeps_those_errors_in_a_variable_is_cancelled_again():
    loss = Loss(LockLost)
    with pytest.raises(LockLost), loss.cancelling():  # noqa: PT012
        try:
            await task_group_whose_child_fails_when_cancelled(loss)
        except ExceptionGroup as errors:
            _kept = errors
        await asyncio.Event().wait()


@in_asyncio
async def test_loss_is_raised_if_it_interrupts_a_child_that_handles_an_unrelated_group():
    async def child():
        try:
            raise ExceptionGroup("earlier", [ValueError()])
        except ExceptionGroup:
            loss.report("lost")
            await asyncio.Event().wait()

    loss = Loss(LockLost)
    with pytest.raises(LockLost), loss.cancelling():
        await asyncio.create_task(child())

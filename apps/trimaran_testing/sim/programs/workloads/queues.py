"""Queues and work queues: nothing is delivered twice that must not be, and nothing is lost without a reason."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

from trimaran.api.errors import ApiError
from trimaran_client.data.requests import Put
from trimaran_client.life.closing import life_of
from trimaran_client.queues.job import Job
from trimaran_client.queues.priority_queue import PriorityQueue
from trimaran_client.queues.queue import Queue, QueueEmpty
from trimaran_client.queues.work_queue import WorkQueue
from trimaran_testing.sim.loop import SECOND_US
from trimaran_testing.sim.programs.plan import has_wrong_clock
from trimaran_testing.sim.programs.program import Program
from trimaran_testing.sim.programs.tasks import TaskGroup, open_task_group
from trimaran_testing.sim.programs.truth import Truth, value_of, values_of
from trimaran_testing.sim.programs.workloads import generators
from trimaran_testing.sim.programs.workloads.bodies import until_lost
from trimaran_testing.sim.programs.workloads.holders import Holder, holding, work
from trimaran_testing.sim.programs.workloads.sessions import RELEASE_S
from trimaran_testing.sim.violation import Violation

if TYPE_CHECKING:
    from trimaran_testing.sim.world import World

NO_VALUE_LOST: Final = "no value lost"
NO_JOB_LOST: Final = "no job lost"
IN_ORDER: Final = "first in, first out"
NOT_EARLY: Final = "no job early"
_QUEUES, _JOBS, _DONE = b"r/queues/", b"r/jobs", b"r/done/"
_ATTEMPTS_MAX: Final = 3
#: Longer than any run.
_KEY_TTL_S: Final = 1_000_000


class _Values:
    """Tracks the queues' values. `unsure` counts the dequeues that may have taken a value without returning it."""

    def __init__(self, world: World) -> None:
        self.taken: list[bytes] = []
        self.enqueued: list[bytes] = []
        self.unsure = 0
        world.programs.final_checks.append(self._check)

    def _check(self, truth: Truth) -> None:
        _check_not_overwritten(truth)
        _check_order(truth)
        found = Counter([*self.taken, *filter(None, values_of(truth.final(_QUEUES)).values())])
        if twice := [value for value, times in found.items() if times > 1]:
            raise Violation(NO_VALUE_LOST, f"{twice} were taken twice, or are still in the queue")
        if len(lost := [value for value in self.enqueued if value not in found]) > self.unsure:
            raise Violation(NO_VALUE_LOST, f"{lost} are lost, and only {self.unsure} dequeues got no response")


def _check_not_overwritten(truth: Truth) -> None:
    """Check that no queued value was overwritten. Unlike a missing value, no fault can explain that."""
    queued: dict[bytes, bytes] = {}
    for record in truth.changes(_QUEUES):
        before, after = queued.get(record.key), b"" if record.tombstone else value_of(record)
        if before and after and before != after:
            raise Violation(NO_VALUE_LOST, f"{before!r} in {record.key!r} was overwritten at revision {record.main}")
        queued[record.key] = after


def _check_order(truth: Truth) -> None:
    queued: dict[bytes, int] = {}
    for record in truth.changes(_QUEUES + b"plain/"):
        if not record.tombstone:
            queued[record.key] = record.main
        elif min(queued.values()) != queued.pop(record.key):
            raise Violation(IN_ORDER, f"{record.key!r} was taken at revision {record.main}, before an older value")


async def use_queues(program: Program) -> None:
    random, values = program.random, program.world.programs.shared(_Values)
    client = program.client.namespace(_QUEUES)
    plain, by_priority = Queue(client, "plain"), PriorityQueue(client, "priority")
    async with open_task_group() as group:
        while await program.continues():
            queue, value = random.choice((plain, by_priority)), program.value()
            if program.habits.keeps_queues_short:
                await _race_for_last_value(program, by_priority, values, group)
            elif random.random() < 0.5:
                await _dequeue(program, queue, values, group)
            else:
                await _enqueue(program, queue, values, value)
    await program.linger()


async def _race_for_last_value(program: Program, queue: PriorityQueue, values: _Values, group: TaskGroup) -> None:
    """Enqueue while the only value is being taken, and then empty the queue. An empty priority queue reuses its keys."""
    began = program.process.time()
    if await _enqueue(program, queue, values, program.value()) and not program.world.draining:
        async with open_task_group() as race:
            race.start_soon(partial(_dequeue, program, queue, values, group, cancelled_share=0.7))
            await program.sleep(1.5 * program.random.random() * (program.process.time() - began))
            await _enqueue(program, queue, values, program.value())
    while not program.world.draining and await _dequeue(program, queue, values, group, timeouts_s=(0,)):
        pass


async def _enqueue(program: Program, queue: Queue | PriorityQueue, values: _Values, value: bytes) -> bool:
    call = partial(queue.enqueue, value, 1) if isinstance(queue, PriorityQueue) else partial(queue.enqueue, value)
    if outcome := await program.attempt("enqueue", call):
        values.enqueued.append(value)
    return bool(outcome)


async def _dequeue(
    program: Program,
    queue: Queue | PriorityQueue,
    values: _Values,
    group: TaskGroup,
    timeouts_s: tuple[float, ...] = (0, 0.5, 2),
    cancelled_share: float = 0,
) -> bool:
    timeout_s, unsure_writes = program.random.choice(timeouts_s), program.unsure_writes
    values.unsure += 1  # stays if the program dies
    taken = await program.attempt(
        "dequeue",
        partial(queue.dequeue, timeout_s=timeout_s),
        program.recipe_limit_s(timeout_s),
        expected=(QueueEmpty,),
        cancelled_share=cancelled_share,
    )
    if taken:
        values.taken.append(taken.value)
    if taken or isinstance(taken.error, QueueEmpty):
        values.unsure -= 1
    else:
        group.start_soon(_wait_for_undo, program, values, unsure_writes)
    return bool(taken)


async def _wait_for_undo(program: Program, values: _Values, unsure_writes: int) -> None:
    """Wait for a failed or cancelled dequeue to be undone. It loses no value, unless a response is lost for good."""
    life = life_of(program.client.backend)
    while life.tasks:
        await next(iter(life.tasks)).ended.wait()
    if program.is_alive and program.unsure_writes == unsure_writes:
        values.unsure -= 1


class _Jobs:
    """Tracks the jobs for the final check. The acknowledgement of a job writes a key below _DONE."""

    def __init__(self, world: World) -> None:
        self.enqueued: list[bytes] = []
        self.acknowledged: list[bytes] = []
        self.due_us: dict[bytes, int] = {}
        self.cancelled: list[bytes] = []
        world.programs.final_checks.append(self._check)

    def _check(self, truth: Truth) -> None:
        done = [record.key.removeprefix(_DONE) for record in truth.changes(_DONE)]
        found = Counter([*done, *values_of(truth.final(_JOBS + b"/")).values()])
        if wrong := {value: found[value] for value in [*self.enqueued, *done] if found[value] != 1}:
            raise Violation(NO_JOB_LOST, f"each job must be done or queued once, but the counts are {wrong}")
        if survived := [value for value in self.cancelled if found[value]]:
            raise Violation(NO_JOB_LOST, f"{survived} were cancelled, but are done or queued")
        if not_done := [value for value in self.acknowledged if value not in done]:
            raise Violation(NO_JOB_LOST, f"{not_done} were acknowledged, but their writes are missing")


async def use_work_queue(program: Program) -> None:
    random, jobs = program.random, program.world.programs.shared(_Jobs)
    queue = WorkQueue(
        program.client, _JOBS, ttl_s=3, retry_delay_s=0.5, retry_delay_max_s=1, attempts_max=_ATTEMPTS_MAX
    )
    while await program.continues():
        if generators.may_drop(program):
            await generators.drop_generator(program, queue.take(timeout_s=generators.TIMEOUT_S))
        drawn, value = random.random(), program.value()
        if drawn < 0.1:
            consumer = queue.consume(partial(_consume, program, jobs))
            await program.sleep(2 * random.random())
            await consumer.stop()
        elif drawn < 0.6:
            await _take(program, queue, jobs)
        elif drawn < 0.7:
            await program.attempt("stats", queue.stats)
            letters = await program.attempt("dead letters", queue.dead_letters)
            for letter in letters.value if letters else ():
                await program.attempt("requeue", partial(queue.requeue, letter.id))
        else:
            await _add_job(program, queue, jobs, value, delay_s=2 if drawn > 0.9 else 0)
    program.cancelled_share = 0  # a few cancelled acknowledgements of the last job would look like a stuck queue
    fewest = 0
    while count := await program.repeat("count", queue.count):  # it never ends if a job is hidden
        if count < fewest:
            program.progressed_us = program.world.loop.now_us
        fewest = min(count, fewest or count)
        await _take(program, queue, jobs)
    await program.linger()


async def _add_job(program: Program, queue: WorkQueue, jobs: _Jobs, value: bytes, delay_s: int) -> None:
    """Add a job, sometimes by repeated calls with a key, and sometimes cancel it."""
    jobs.due_us[value] = program.world.loop.now_us + delay_s * SECOND_US - 1_000  # keys have milliseconds
    add = partial(queue.enqueue, value, delay_s=delay_s)
    has_key = program.random.random() < 0.3
    if has_key:
        add = partial(queue.enqueue_once, value, value, within_s=_KEY_TTL_S, delay_s=delay_s)
    added = await program.attempt("enqueue job", add)
    if has_key:
        repeated = await program.attempt("enqueue job", add)
        if added and repeated and added.value != repeated.value:
            program.fail(NO_JOB_LOST, f"the key {value!r} has given the jobs {added.value} and {repeated.value}")
        added = added or repeated
    if not added:
        return
    if program.random.random() < 0.2:
        cancelled = await program.attempt("cancel job", partial(queue.cancel, added.value))
        if not cancelled:  # it may have been applied
            return
        if cancelled.value:
            jobs.cancelled.append(value)
            return
    jobs.enqueued.append(value)


async def _consume(program: Program, jobs: _Jobs, job: Job) -> None:
    if program.is_alive:
        with holding(Holder(program, job.key, lambda: job.lost, job.held)):
            await program.sleep(program.random.choice((0, 0.3)))
    with suppress(ApiError):  # the job is then retried; the consumer's error in the log would fail the run
        await job.ack(Put(_DONE + job.value))
        jobs.acknowledged.append(job.value)


async def _take(program: Program, queue: WorkQueue, jobs: _Jobs) -> None:
    timeout_s = 0.5 if program.world.draining else program.random.choice((0, 2))
    delivery = queue.take(timeout_s=timeout_s)
    taken = await program.attempt(
        "take", delivery.__aenter__, program.recipe_limit_s(timeout_s), expected=(QueueEmpty,)
    )
    if taken:
        if program.world.loop.now_us < jobs.due_us[taken.value.value] and not has_wrong_clock(program.world.plan):
            program.fail(NOT_EARLY, f"job {taken.value.value!r} was delivered before its delay had passed")
        error = await _process(program, taken.value, jobs)
        end = partial(delivery.__aexit__, type(error) if error else None, error, None)
        await program.attempt("end delivery", end, 2 * RELEASE_S)


async def _process(program: Program, job: Job, jobs: _Jobs) -> Exception | None:
    """Work on a job, then randomly fail, release, defer or acknowledge it. Returns the error with which its block ends."""
    holder, drawn = (
        Holder(program, job.key, lambda: job.lost, job.held),
        1 if program.world.draining else program.random.random(),
    )
    with holding(holder):
        await until_lost(program, job, partial(work, holder))
    if drawn < 0.3:
        return RuntimeError("the work has failed")
    if drawn < 0.4:
        outcome = await program.attempt("release job", job.release, RELEASE_S)
    elif drawn < 0.5:
        outcome = await program.attempt("defer job", partial(job.defer, 0.5), RELEASE_S)
    elif outcome := await program.attempt("ack", partial(job.ack, Put(_DONE + job.value))):
        jobs.acknowledged.append(job.value)
    return outcome.error

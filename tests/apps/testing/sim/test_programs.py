"""Programs in seeded runs: every role does its work, and the invariants find known faults and injected bugs."""

import re
import sys
from contextlib import ExitStack
from dataclasses import replace
from itertools import count, islice

import pytest

from tests.system.mutations.inject import Mutation, mutated
from trimaran_client.locks.inner_claim import InnerClaim
from trimaran_client.locks.loss import Loss
from trimaran_testing.sim.plan import make_plan
from trimaran_testing.sim.plan_types import Kept, RunSettings
from trimaran_testing.sim.programs.known_faults import FOUND_BY_PROGRAMS
from trimaran_testing.sim.programs.plan import RECORDED_ROLES, REMOTE, are_patient, habits_of
from trimaran_testing.sim.programs.workloads import WORKLOADS
from trimaran_testing.sim.programs.workloads.periodic import WORKER_FAULTS
from trimaran_testing.sim.run import run
from trimaran_testing.sim.world import World

SETTINGS = RunSettings(members=3, seconds=36, order="raft", backup=False, recipes=True, asyncio=False)
SERVICES = ("lock service", "election service")


def has(plan, *roles):
    return any(client.role in roles for client in plan.clients)


def hits(plan, kind, *roles):
    """Whether a program with one of these roles has such a fault."""
    names = {f"client {client.number}" for client in plan.clients if client.role in roles}
    return any(fault.kind == kind and fault.detail in names for fault in plan.faults)


def first_failure(settings, can_show, seeds_max):
    seeds = islice((seed for seed in count() if can_show(make_plan(seed, settings))), seeds_max)
    return next((report for seed in seeds if (report := run(seed, settings)).violation), None)


def test_seeds_draw_every_role_and_every_fault_of_a_program():
    plans = [make_plan(seed, RunSettings(3)) for seed in range(1000)]
    programs = [client for plan in plans for client in plan.clients if client.access]
    assert {client.role for client in programs if client.access == REMOTE} == set(WORKLOADS)
    assert {client.role for client in programs if client.access != REMOTE} == set(WORKLOADS)
    assert {fault.kind for plan in plans for fault in plan.faults} >= set(World(plans[0]).programs.faults)


#: By role, calls that must succeed in a run without faults. The other roles only follow, and must converge.
WORK = {
    "session": ("session", "resume session"),
    "lock": ("acquire lock", "guarded write", "release lock"),
    "election": ("acquire election", "proclaim", "release election"),
    "semaphore": ("acquire semaphore", "release semaphore"),
    "read-write lock": ("acquire read-write lock", "release read-write lock"),
    "observer": ("observer",),
    "lock service": ("lock service: acquire", "lock service: release"),
    "election service": ("election service: acquire", "election service: release"),
    "observer service": ("observer service",),
    "barrier": ("hold barrier", "wait", "release barrier"),
    "double barrier": ("enter", "leave"),
    "work queue": ("enqueue job", "take", "ack"),
    "periodic job": ("last run",),
    "queue": ("enqueue", "dequeue"),
    "counter": ("increment", "stm", "put with a TTL", "put_if_missing", "increment with a TTL"),
    "leasing": ("leasing read", "leasing write"),
    "writer": ("put with a TTL", "add endpoint", "txn"),
    "cache": ("get from cache", "wait for revision"),
    "resolver": ("next endpoints",),
    "live value": ("next value",),
    "ordered": ("ordered read",),
    "operator": ("snapshot", "history", "members"),
}


def test_every_role_does_its_work():
    """A workload that makes no successful call would break no invariant."""
    assert set(WORK) == set(WORKLOADS) - {*RECORDED_ROLES, "watch", "mirror"}
    settings, untested = replace(SETTINGS, members=1, seconds=30), set(WORK)
    for plan in (make_plan(seed, settings) for seed in count()):
        roles = untested & {client.role for client in plan.clients}
        if roles and plan.clients[0].think_us < 200_000:
            report = run(plan.seed, settings, kept=Kept(faults=frozenset()))
            assert report.violation is None
            assert [call for role in roles for call in WORK[role] if not report.calls.get((call, "ok"))] == []
            if not (untested := untested - roles):
                break


@pytest.mark.long
@pytest.mark.source
def test_killed_or_paused_worker_delays_a_periodic_job_only_until_its_lock_ends():
    def run_with_worker_faults(plan):
        kept = frozenset(fault.number for fault in plan.faults if fault.kind in WORKER_FAULTS)
        return run(plan.seed, plan.settings, kept=Kept(faults=kept)).violation

    drawn = (make_plan(seed, replace(SETTINGS, members=1, seconds=60)) for seed in count())
    plans = list(
        islice((plan for plan in drawn if all(hits(plan, kind, "periodic job") for kind in WORKER_FAULTS)), 80)
    )
    target = "trimaran_client.periodic.worker:Worker._try_to_run"
    with mutated(Mutation("the lock outlasts its TTL", target, "job.ttl_s", "4 * job.ttl_s")):
        # The fault must hit a worker during its run, which happens in about one plan of ten.
        showing = next(plan for plan in plans if str(run_with_worker_faults(plan)).startswith("no period skipped"))
    assert list(filter(None, map(run_with_worker_faults, [showing, *plans[:6]]))) == []


@pytest.mark.long
@pytest.mark.parametrize("asyncio", [False, True])
@pytest.mark.parametrize(("role", "what"), [("lock", "lock"), ("work queue", "job")])
def test_programs_take_claims_on_spare_leases(monkeypatch, role, what, asyncio):
    def created(claim, revision):
        if claim.session._unstarted:
            seen.add(claim.what.split()[0])
        original(claim, revision)

    seen, original, settings = set(), InnerClaim.created, replace(SETTINGS, asyncio=asyncio)
    monkeypatch.setattr(InnerClaim, "created", created)
    seeds = islice((seed for seed in count() if has(make_plan(seed, settings), role)), 40)
    assert any(run(seed, settings).violation is None and what in seen for seed in seeds)


@pytest.mark.long
@pytest.mark.source
@pytest.mark.parametrize("role", ["lock", "work queue"])
def test_reference_to_a_task_is_found_by_a_dropped_generator(role):
    def can_show(plan):
        return has(plan, role) and not has(plan, *{"lock", "work queue"} - {role}) and habits_of(plan).drops_generators

    settings = replace(SETTINGS, members=1, asyncio=True)
    with mutated(Mutation("a task is kept alive", "trimaran_client.life.tasks:task_identity", "weakref.ref(", "(")):
        failed = first_failure(settings, can_show, 20)
    assert str(failed.violation).startswith("dropped generator")
    assert run(failed.plan.seed, settings).violation is None


#: By name: the plans that can show the fault, and its violation.
FAULTS = {}


def test_every_known_fault_of_the_programs_is_tested():
    assert set(FAULTS) == set(FOUND_BY_PROGRAMS)


@pytest.mark.long
@pytest.mark.parametrize("name", FAULTS)
def test_known_fault_is_found_only_if_it_is_switched_on(name):
    can_show, expected = FAULTS[name]
    failed = first_failure(replace(SETTINGS, known_faults=(name,)), can_show, 100)
    assert failed is not None
    assert re.search(expected, str(failed.violation))
    assert run(failed.plan.seed, SETTINGS).violation is None


def has_embedded_follower(plan):
    damaged = {f"m{fault.members[0]}" for fault in plan.faults if fault.kind == "wrong bytes"}
    return any(client.role == "cache" and client.access in damaged for client in plan.clients)


CLIENT = "trimaran_client."
#: The bug, the roles that can show it, and the invariant that it breaks.
BUGS = [
    (
        Mutation(
            "a repeated call does not rewrite its key",
            "trimaran_concurrency.waiting:_take_turn",
            "own.mod_revision == written",
            "True",
        ),
        lambda plan: are_patient(plan) and hits(plan, "follower pauses during call", *SERVICES),
        "one holder",
    ),
    (
        Mutation(
            "a failed call keeps its key", "trimaran_concurrency.waiting:_undo", "if entered.succeeded", "if False"
        ),
        # Few seeds show it, and no earlier one.
        lambda plan: plan.seed > 600 and has(plan, *SERVICES) and plan.rounds[0].quiet_us < 11_000_000,
        "no key left.* service.*a call failed",
    ),
    (
        Mutation(
            "a late request is forgotten",
            CLIENT + "locks.leftovers:Leftovers.expect",
            "key not in self._watched",
            "False",
        ),
        lambda plan: hits(plan, "follower pauses at request", "semaphore", "read-write lock"),
        "no key left",
    ),
    (
        Mutation(
            "a late response is ignored",
            "trimaran_client.leases.renewals:RenewedLease.acknowledge",
            "> self.acknowledged_at",
            ">= self.sent_at",
        ),
        lambda plan: hits(plan, "distance", "session"),
        "session kept",
    ),
    (
        Mutation(
            "a watch does not resume",
            "trimaran_client.calls.watching:Watch._waits_out",
            "return ",
            "return False  # ",
        ),
        has_embedded_follower,
        "cache: converges",
    ),
    (
        Mutation(
            "a cancelled call stays",
            "trimaran_client.life.detached:_is_cancelled",
            "== -inf",
            "is None",
        ),
        lambda plan: has(plan, "lock", "semaphore", "election") and not are_patient(plan),
        "cancelled on time",
    ),
    (
        Mutation(
            "a barrier always fails",
            CLIENT + "recipes.barrier:Barrier._create",
            'Put(key, b"", lease)',
            'Put(key, b"", 1)',
        ),
        lambda plan: (
            has(plan, "barrier") and plan.clients[0].think_us < 200_000 and plan.rounds[0].quiet_us < 10_000_000
        ),
        "liveness.*hold barrier has failed",
    ),
    (
        Mutation(
            "a holder ignores its lease's deadline",
            "trimaran_client.leases.lease_expiry:Expiry.extend",
            "sent_at + ttl_s",
            "sent_at + 3 * ttl_s",
        ),
        lambda plan: hits(plan, "paused program", "lock", "semaphore", "work queue"),
        "one holder|session kept",
    ),
    (
        Mutation(
            "a claim never waits",
            "trimaran_client.locks.inner_claim:InnerClaim.move_to",
            "moved(self.state, state)",
            "State.HELD if state is State.WAITING else moved(self.state, state)",
        ),
        lambda plan: has(plan, "lock"),
        "one holder",
    ),
    (
        Mutation(
            "a semaphore admits one more",
            CLIENT + "locks.claim_request:ClaimRequest.apply",
            "<= self._holders_max",
            "<= self._holders_max + (self._holders_max > 1)",
        ),
        lambda plan: has(plan, "semaphore"),
        "one holder",
    ),
    (
        Mutation(
            "a failed wait keeps its key",
            CLIENT + "locks.inner_claim:InnerClaim.abandon",
            "await self.leave(error=error, last_ops=last_ops)",
            "pass",
        ),
        lambda plan: has(plan, "read-write lock") and not are_patient(plan),
        "no key left",
    ),
    (
        Mutation(
            "a cancelled dequeue drops its value",
            CLIENT + "queues.queued_values:QueuedValues.take",
            "return page.kvs[0]",
            "await anyio.sleep(0.01); return page.kvs[0]",
        ),
        lambda plan: has(plan, "queue") and not are_patient(plan),
        "no value lost",
    ),
    (
        Mutation(
            "a failed job is dropped",
            CLIENT + "queues.stored_job:StoredJob.moves",
            "[Put(place, self.kv.value, lease)]",
            "[]",
        ),
        lambda plan: has(plan, "work queue"),
        "no job lost",
    ),
    (
        Mutation(
            "a job is counted but never delivered",
            CLIENT + "queues.work_queue:WorkQueue.count",
            "return stats.ready",
            "return 1 + stats.ready",
        ),
        lambda plan: has(plan, "work queue"),
        "liveness",
    ),
    (
        Mutation(
            "a call ignores its timeout",
            "trimaran_client.embedded.deadlines:BoundedBackend._within",
            "(self._timeout_s)",
            "(9 * self._timeout_s)",
        ),
        lambda plan: any(client.access != REMOTE for client in plan.clients) and not are_patient(plan),
        "deadline",
    ),
    (
        Mutation(
            "a cache misses the first change",
            CLIENT + "following.prefix_feed:PrefixFeed._begin",
            "snapshot.revision + 1",
            "snapshot.revision + 9",
        ),
        lambda plan: has(plan, "cache"),
        "cache: consistent",
    ),
    (
        Mutation(
            "a period is started without a comparison",
            "trimaran_client.periodic.worker:Worker._replace",
            "Key(key).value == old, ",
            "",
        ),
        lambda plan: has(plan, "periodic job"),
        "once per period",
    ),
    (
        Mutation(
            "a worker oversleeps",
            "trimaran_client.periodic.worker:Worker._wait_until_due",
            "wait_s + RESOLUTION_S",
            "wait_s + 9",
        ),
        lambda plan: has(plan, "periodic job") and not plan.faults,
        "no period skipped",
    ),
    (
        Mutation("a delay is ignored", "trimaran_client.queues.job_keys:new_job_id", "if delay_s > 0", "if False"),
        lambda plan: has(plan, "work queue"),
        "no job early",
    ),
    (
        Mutation(
            "a queue is listed backwards", "trimaran_client.queues.oldest:read_oldest", "in oldest]", "in oldest][::-1]"
        ),
        lambda plan: has(plan, "queue"),
        "first in, first out",
    ),
    (
        Mutation(
            "a nested lock waits",
            "trimaran_client.locks.open_blocks:OpenBlocks.check_not_nested",
            "blocks is self",
            "False",
        ),
        lambda plan: has(plan, "lock"),
        "lock object",
    ),
    (
        Mutation("a barrier does not block", CLIENT + "recipes.barrier:Barrier.wait", "while page.kvs", "while False"),
        lambda plan: has(plan, "barrier"),
        "barrier blocks",
    ),
    (
        Mutation(
            "a double barrier is left early",
            CLIENT + "recipes.double_barrier:DoubleBarrier.leave",
            "self._leave_together(claim)",
            "claim.leave()",
        ),
        lambda plan: has(plan, "double barrier"),
        "barrier blocks",
    ),
    (
        Mutation(
            "an ordered client forgets",
            CLIENT + "recipes.ordering:Seen.note",
            "revision: int) -> None:",
            "revision): return\ndef unused(self, revision):",
        ),
        lambda plan: has(plan, "ordered"),
        "ordered reads",
    ),
    (
        Mutation(
            "the client repeats a write",
            "trimaran_client.remote.retrying:classify_error",
            "if read_only and (error.code",
            "if (error.code",
        ),
        lambda plan: hits(plan, "lost responses", "counter", "queue"),
        "no update lost|no value lost",
    ),
]


@pytest.mark.long
@pytest.mark.source
@pytest.mark.parametrize(("mutation", "can_show", "invariant"), BUGS, ids=[bug[0].name for bug in BUGS])
def test_bug_is_found(mutation, can_show, invariant):
    with mutated(mutation):
        failed = first_failure(SETTINGS, can_show, 30)
    assert failed is not None
    assert re.match(invariant, str(failed.violation))


def has_remote(plan, *roles):
    return any(client.role in roles and client.access == REMOTE for client in plan.clients)


def races_in_a_queue(plan):
    return has_remote(plan, "queue") and habits_of(plan).keeps_queues_short


def loses_locks(plan):
    return (
        has_remote(plan, "lock", "election", "semaphore") and habits_of(plan).revokes_leases and not are_patient(plan)
    )


LOSS_CANCELS_A_SCOPE = Mutation("a loss cancels a scope", Loss.cancelling.__wrapped__, "in_asyncio_task()", "False")
#: As in BUGS, but a bug may need several edits.
ASYNCIO_BUGS = [
    pytest.param(
        [
            Mutation("no check", CLIENT + "queues.priority_queue:PriorityQueue.enqueue", ", Key(key).missing", ""),
            Mutation(
                "no new name", CLIENT + "queues.queued_values:QueuedValues._restore", "not _is_renamed(kv.key)", "False"
            ),
        ],
        races_in_a_queue,
        "no value lost.*overwritten",
        id="an enqueue overwrites a value that was put back",
    ),
    pytest.param(
        [
            Mutation(
                "detached calls are listed",
                "trimaran_client.life.asyncio_tasks:spawn_unlisted_task",
                "asyncio._unregister_task(task)",
                "asyncio._unregister_task(task); stage is stage.LAST or loop.call_soon(asyncio._register_task, task)",
            )
        ],
        lambda plan: races_in_a_queue(plan) and habits_of(plan).cancels_all and not has(plan, "periodic job"),
        "no value lost.*are lost",
        id="cancelling all tasks loses a value",
    ),
    pytest.param(
        [LOSS_CANCELS_A_SCOPE],
        lambda plan: loses_locks(plan) and habits_of(plan).uses_task_groups and not habits_of(plan).awaits_in_finally,
        "loss is raised.*TaskGroup",
        id="a loss after a task group raises CancelledError",
        marks=pytest.mark.skipif(sys.version_info >= (3, 13), reason="TaskGroup restores the count of cancellations"),
    ),
    pytest.param(
        [LOSS_CANCELS_A_SCOPE],
        lambda plan: loses_locks(plan) and habits_of(plan).awaits_in_finally,
        "loss cancels once",
        id="a loss cancels the clean-up too",
    ),
    pytest.param(
        [Mutation("a loss cancels nothing", Loss.report, "cancel()", "pass")],
        loses_locks,
        "loss is raised.*still running",
        id="a loss cancels nothing",
    ),
]


@pytest.mark.long
@pytest.mark.source
@pytest.mark.parametrize(("mutations", "can_show", "invariant"), ASYNCIO_BUGS)
def test_bug_is_found_under_asyncio(mutations, can_show, invariant):
    with ExitStack() as stack:
        for mutation in mutations:
            stack.enter_context(mutated(mutation))
        failed = first_failure(replace(SETTINGS, members=1, asyncio=True), can_show, 30)
    assert failed is not None
    assert re.match(invariant, str(failed.violation))

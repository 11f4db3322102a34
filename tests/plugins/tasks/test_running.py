"""A task on one member: its start, its failures, its stop, and its stalls."""

import subprocess
import sys
import threading
from dataclasses import dataclass
from functools import partial

import pytest
import trio

from tests.lib.settings.sources import documented
from tests.plugins.tasks.running import Lender, Log, metric, under_trio, until
from trimaran import Delete, PluginError, Put, errors, open_node
from trimaran.hooks.tasks import RunsOn, TaskFunction, TaskPlugin, gauge
from trimaran_server.plugins.tasks import runner

in_memory = partial(open_node, storage="memory")


async def idle(client):
    await trio.sleep_forever()


@under_trio
async def test_plugin_is_opened_once_with_its_options_and_restarted_with_capped_backoff(monkeypatch):
    monkeypatch.setattr(runner, "FIRST_DELAY_S", 0.01)
    monkeypatch.setattr(runner, "LONGEST_DELAY_S", 0.04)
    monkeypatch.setattr(runner, "STEADY_S", 1000)
    log, opened, clients = Log(), [], []

    @dataclass
    class Options:
        failures: int

    async def flaky(client):
        clients.append(client)
        if len(clients) <= opened[0].options.failures:
            raise KeyError("bug")

    plugin = TaskPlugin("flaky", "", lambda options: opened.append(options) or flaky, options_type=Options)
    async with in_memory(name="one", tasks=[plugin], plugin_option=["tasks.flaky.failures=4"], log=log) as node:
        await log.wait("task_finished")
        assert [each["restart_in_s"] for each in log.of("task_failed")] == [0.01, 0.02, 0.04, 0.04]
        assert metric(node.node, "trimaran_task_failures_total", "flaky") == 4
        assert metric(node.node, "trimaran_task_running", "flaky") == 0
    assert [(each.options, each.member_name) for each in opened] == [(Options(4), "one")]
    assert len(set(clients)) == 5


@under_trio
async def test_long_run_resets_the_backoff(monkeypatch):
    monkeypatch.setattr(runner, "STEADY_S", 0)
    log = Log()

    async def failing(client):
        raise errors.NoLeader

    async with in_memory(tasks=[failing], log=log):
        assert {each["restart_in_s"] for each in await log.wait("task_failed", 2)} == {runner.FIRST_DELAY_S}


@pytest.mark.parametrize(
    ("error", "tracebacks"),
    [
        (errors.NoLeader, [False, False]),
        (ConnectionRefusedError, [False, False]),
        (lambda: ExceptionGroup("", [errors.NoLeader(), TimeoutError()]), [False, False]),
        (KeyError, [True, False]),
        (SystemExit, [True, False]),
    ],
)
@under_trio
async def test_only_the_first_unexpected_failure_has_a_traceback(error, tracebacks):
    log = Log()

    async def failing(client):
        raise error()

    async with in_memory(tasks=[failing], log=log) as node:
        failures = await log.wait("task_failed", 2)
        await node.put("still", b"serving")
    assert ["traceback" in each for each in failures[:2]] == tracebacks
    assert all(each["task"] == "failing" and each["error"] for each in failures)


def _refuse(options):
    raise ValueError("no such queue")


async def _two_arguments(client, other): ...


@pytest.mark.parametrize(
    ("tasks", "said"),
    [
        ([TaskPlugin("mine", "", _refuse)], "task 'mine' cannot be opened: no such queue"),
        ([TaskFunction(print, "mine")], "must be an async function"),
        ([_two_arguments], "must take one argument"),
        ([idle, idle], "two tasks are called 'idle'"),
        ([TaskFunction(idle, "a.b")], "not a valid task name"),
        ([TaskFunction(idle, runs_on="leader")], "use a member of RunsOn"),
        ("nothing", "no tasks plugin is called 'nothing'"),
    ],
)
@under_trio
async def test_invalid_task_aborts_startup_before_there_is_a_data_directory(tmp_path, tasks, said):
    with pytest.raises(PluginError, match=said):
        async with open_node(data_dir=tmp_path / "data", tasks=tasks):
            pass
    assert not (tmp_path / "data").exists()


@pytest.mark.parametrize("runs_on", RunsOn)
@pytest.mark.parametrize("body_fails", [False, True])
@under_trio
async def test_task_can_write_while_it_is_being_stopped(tmp_path, runs_on, body_fails):
    started = trio.Event()

    async def flush(client):
        try:
            started.set()
            await trio.sleep_forever()
        finally:
            with trio.CancelScope(shield=True):
                await client.put("flushed", b"yes")

    try:
        async with open_node(data_dir=tmp_path, tasks=[TaskFunction(flush, runs_on=runs_on)]):
            await started.wait()
            if body_fails:
                raise ZeroDivisionError
    except ZeroDivisionError:
        assert body_fails
    async with open_node(data_dir=tmp_path) as node:
        assert (await node.get("flushed")).value == b"yes"


@under_trio
async def test_calls_fail_instead_of_hanging_if_the_node_is_cancelled(monkeypatch):
    monkeypatch.setattr(runner, "GRACE_S", 1000)
    started, log = trio.Event(), Log()

    async def flush(client):
        with trio.CancelScope(shield=True):
            async with client.watch("never") as watch:
                started.set()
                await anext(watch)

    with trio.CancelScope() as scope:
        async with in_memory(tasks=[flush], log=log):
            await started.wait()
            scope.cancel()
            await trio.sleep_forever()
    assert scope.cancelled_caught
    assert not log.of("task_not_stopping")


@under_trio
async def test_member_stops_without_a_task_that_ignores_cancellation_and_keeps_naming_it(monkeypatch):
    monkeypatch.setattr(runner, "GRACE_S", 0.05)
    log, nodes = Log(), []

    async def stubborn(client):
        with trio.CancelScope(shield=True):
            await until(lambda: nodes and nodes[0].member.stopped)
            await log.wait("task_not_stopping", 3)
            await client.get("key")

    async with in_memory(tasks=[stubborn], log=log) as node:
        await log.wait("task_started")
        nodes.append(node.node)
    assert {each["task"] for each in log.of("task_not_stopping")} == {"stubborn"}
    assert [each["error"].partition(":")[0] for each in log.of("task_failed")] == ["Stopped"]


@under_trio
async def test_watches_and_leases_of_an_ended_run_are_closed():
    opened, leave, leases = trio.Event(), trio.Event(), []

    async def careless(client):
        await client.watch("key").__aenter__()
        leases.append(await client.lease(2).__aenter__())
        await client.put("held", b"", lease=leases[0].id)
        opened.set()
        await leave.wait()

    async with in_memory(tasks=[careless]) as node:
        await opened.wait()
        assert metric(node.node, "etcd_debugging_mvcc_watcher_total") == 1
        leave.set()
        await leases[0].wait_lost()
        assert metric(node.node, "etcd_debugging_mvcc_watcher_total") == 0
        await until(lambda: metric(node.node, "etcd_debugging_mvcc_keys_total") == 0)


class _Releasing(Log):
    """Ends the blocking only when it is reported, so the report cannot come from the loop."""

    def __init__(self):
        super().__init__()
        self.reported = threading.Event()

    def error(self, event, **values):
        super().error(event, **values)
        if event == "task_blocking" and "block_until_reported" in values["stack"]:
            self.reported.set()


@pytest.mark.parametrize("in_child", [False, True])
@under_trio
async def test_task_that_blocks_the_loop_is_named_while_it_still_blocks(in_child):
    log = _Releasing()

    async def block_until_reported():
        log.reported.wait(60)

    async def hog(client):
        if in_child:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(block_until_reported)
        else:
            await block_until_reported()

    async with in_memory(tasks=[idle, hog], log=log) as node:
        await log.wait("task_finished")
        assert log.reported.is_set()
        for event in ("task_blocking", "task_stalled"):
            assert [each["task"] for each in log.of(event)] == ["hog"]
        assert metric(node.node, "trimaran_task_stalls_total", "hog") == 1
        assert metric(node.node, "trimaran_task_stalls_total", "idle") == 0
        assert metric(node.node, "trimaran_task_busy_seconds_total", "hog") >= 0.25


@under_trio
async def test_blocking_by_the_program_is_not_blamed_on_a_task():
    log, lender = Log(), Lender()
    async with in_memory(tasks=[lender], log=log, heartbeat_interval=50, election_timeout=400) as node:
        await lender.client()
        threading.Event().wait(0.4)
        await node.put("key", b"")
        assert metric(node.node, "trimaran_task_stalls_total", "probe") == 0
    await until(lambda: "trimaran-task-stalls" not in [thread.name for thread in threading.enumerate()])


@under_trio
async def test_broken_metrics_of_one_task_are_logged_once_and_spare_the_others():
    log, good, bad = Log(), Lender(), Lender()
    good.metrics, bad.metrics = lambda: [gauge("good", "", 7)], lambda: [gauge("not a name", "", 1)]
    async with in_memory(tasks=[TaskFunction(bad, "bad"), good], log=log) as node:
        assert metric(node.node, "good") == metric(node.node, "good") == 7
    assert [each["task"] for each in log.of("task_metrics_failed")] == ["bad"]


def test_member_without_tasks_does_not_load_their_host():
    code = "import sys, trimaran; trimaran.open_node_blocking(storage='memory').close(); print(*sys.modules)"
    modules = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout.split()
    assert "trimaran_server.node" in modules
    assert "trimaran_server.plugins.tasks" not in modules


@pytest.mark.parametrize("recovery", ["lasts", "returns"])
@under_trio
async def test_task_counts_as_failing_until_it_recovers(monkeypatch, recovery):
    monkeypatch.setattr(runner, "FIRST_DELAY_S", 0.01)
    monkeypatch.setattr(runner, "STEADY_S", 1000)
    log, is_fixed = Log(), False

    async def flaky(_client):
        if not is_fixed:
            raise errors.NoLeader
        if recovery == "lasts":
            await trio.sleep_forever()

    async with in_memory(tasks=[flaky], log=log) as node:
        await log.wait("task_failed")
        assert metric(node.node, "trimaran_task_failing", "flaky") == 1
        if recovery == "lasts":
            monkeypatch.setattr(runner, "STEADY_S", 0.05)
            await log.wait("task_failed", len(log.of("task_failed")) + 1)
        is_fixed = True
        await until(lambda: not metric(node.node, "trimaran_task_failing", "flaky"))


@under_trio
async def test_reconciler_of_the_guide_writes_nothing_after_another_run_has_started():
    async def has_assigned(*names):
        while [kv.key for kv in await node.get_prefix("fleet/assigned/")] != [
            b"fleet/assigned/" + each for each in names
        ]:
            await trio.sleep(0.01)

    async def old_run():
        with pytest.raises(RuntimeError, match="another run"):
            await example["reconcile"](node)

    example = {}
    exec(documented("tasks.md", 1), example)
    async with in_memory() as node, trio.open_nursery() as nursery:
        async with trio.open_nursery() as losing:
            losing.start_soon(old_run)
            await node.put("fleet/jobs/a", b"")
            await has_assigned(b"a")
            await node.put(example["FENCE"], b"")
            await node.txn(success=[Delete("fleet/jobs/a"), Put("fleet/jobs/b", b"")])
        assert [kv.key for kv in await node.get_prefix("fleet/assigned/")] == [b"fleet/assigned/a"]
        nursery.start_soon(example["reconcile"], node)
        await has_assigned(b"b")
        nursery.cancel_scope.cancel()

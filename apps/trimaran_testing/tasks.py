"""The contract tests for tasks, as a pytest class to subclass. They run the task in real members, in memory.

    class TestMine(TaskContract):
        def open(self, folder: Path) -> TaskExample:
            return TaskExample(trimaran_tasks(), exercise, {"file": str(folder / "feed")})

Source: the docstrings in hooks/tasks.py are the contract. Nothing here imports pytest.
"""

from __future__ import annotations

import threading
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Mapping, Sequence
from concurrent.futures import Future, wait
from pathlib import Path
from types import MappingProxyType
from typing import Any, Final, NamedTuple

import trio

from trimaran.disk.listing import matching
from trimaran.hooks import tasks as interface
from trimaran.hooks.loader import PluginError, make_options
from trimaran.hooks.tasks import Task, TaskOptions, TaskPlugin
from trimaran.metrics.family import checked_family
from trimaran_client.client import Client
from trimaran_testing.cluster import LocalCluster, open_cluster
from trimaran_testing.promises import equal, fail, promised
from trimaran_testing.recording import KeptLog

#: A busy machine can make any step look like a stall, so the best attempt counts.
_ATTEMPTS: Final = 3


class TaskExample(NamedTuple):
    """A plugin, and its options as in its table of the configuration. `refused` are invalid options.

    `exercise` takes a client, gives the task some work, and returns once the task has done it. It runs under trio, and
    is called several times for one cluster. It may take `patience_s`.
    """

    plugin: TaskPlugin
    exercise: Callable[[Client], Awaitable[object]]
    options: Mapping[str, Any] = MappingProxyType({})
    refused: Sequence[Mapping[str, Any]] = ()
    patience_s: float = 30.0


class TaskContract(ABC):
    @abstractmethod
    def open(self, folder: Path) -> TaskExample:
        """The plugin under test. `folder` is an empty directory for its files."""

    @promised(interface, "An exception from `open` aborts startup")
    def test_invalid_options_are_refused(self, tmp_path: Path) -> None:
        example = self.open(tmp_path)
        _open(example.plugin, example.options)
        for options in example.refused:
            try:
                _open(example.plugin, options)
            except (PluginError, ValueError, OSError):
                continue
            fail(f"the options {options} were accepted")

    @promised(TaskPlugin, "It should only check the options")
    def test_open_creates_no_files(self, tmp_path: Path) -> None:
        example = self.open(tmp_path)
        before = set(matching(tmp_path, "**/*"))
        _open(example.plugin, example.options)
        equal(sorted(set(matching(tmp_path, "**/*")) - before), [], "the files that `open` has created")

    @promised(interface, "also while the task is not running there")
    def test_metrics_are_valid_before_the_first_run(self, tmp_path: Path) -> None:
        example = self.open(tmp_path)
        task = _open(example.plugin, example.options)
        names = [checked_family(family).name for family in getattr(task, "metrics", list)()]
        equal(sorted(names), sorted(set(names)), "the names of the metrics")

    @promised(interface, "is cancelled before the member stops")
    def test_task_works_and_ends_when_it_is_cancelled(self, tmp_path: Path) -> None:
        trial = _Trial(self.open(tmp_path), tmp_path)
        trial.run(1, trial.exercise)
        equal(trial.logged("task_failed", "task_metrics_failed"), [], "the task's failures")

    @promised(interface, "it must not block")
    def test_task_does_not_block_the_member(self, tmp_path: Path) -> None:
        for attempt in range(_ATTEMPTS):
            (folder := tmp_path / str(attempt)).mkdir()
            trial = _Trial(self.open(folder), folder)
            trial.run(1, trial.exercise)
            if not trial.logged("task_stalled"):
                return
        fail(
            f"the task blocked the member in each of {_ATTEMPTS} attempts: {trial.logged('task_blocking', 'task_stalled')}"
        )

    @promised(interface, "The same callable is used for every run on a member")
    def test_task_works_after_leader_changes(self, tmp_path: Path) -> None:
        trial = _Trial(self.open(tmp_path), tmp_path)
        trial.run(3, trial.exercise_under_each_leader)


def _open(plugin: TaskPlugin, options: Mapping[str, Any]) -> Task:
    return plugin.open(TaskOptions(KeptLog(), make_options(plugin, options), "m1"))


class _Trial:
    """A cluster that has the task."""

    def __init__(self, example: TaskExample, folder: Path) -> None:
        self._example = example
        self._folder = folder / "members"
        self._log = KeptLog()

    def logged(self, *events: str) -> list[dict[str, Any]]:
        return [values for event, values in list(self._log.lines) if event in events]

    def run(self, members: int, scenario: Callable[[LocalCluster], Awaitable[None]]) -> None:
        """On its own thread, which is left behind if the task never ends."""
        outcome: Future[None] = Future()

        def main() -> None:
            try:
                outcome.set_result(trio.run(self._main, members, scenario))
            except BaseException as error:
                while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
                    error = error.exceptions[0]
                outcome.set_exception(error)

        threading.Thread(target=main, name="task-contract", daemon=True).start()
        while not wait([outcome], 0.1).done and not self.logged("task_not_stopping"):
            pass
        equal(self.logged("task_not_stopping"), [], "the reports of a task that did not end when it was cancelled")
        outcome.result()

    async def _main(self, members: int, scenario: Callable[[LocalCluster], Awaitable[None]]) -> None:
        plugin = self._example.plugin
        options = {f"tasks.{plugin.name}": self._example.options}
        async with open_cluster(
            members, self._folder, log=self._log, tasks=[plugin], plugin_options=options
        ) as cluster:
            await scenario(cluster)
            for name, node in list(cluster.nodes.items()):
                node.figures()
                await cluster.stop(name)

    async def exercise(self, cluster: LocalCluster) -> None:
        with trio.move_on_after(self._example.patience_s):
            await self._example.exercise(cluster.clients["m1"])
            return
        failures = self.logged("task_failed")
        fail(f"the task did not do its work within {self._example.patience_s:g} s; its failures: {failures[:1]}")

    async def exercise_under_each_leader(self, cluster: LocalCluster) -> None:
        for name in ("m1", "m2", "m1"):
            await _make_leader(cluster, name)
            await self.exercise(cluster)


async def _make_leader(cluster: LocalCluster, name: str) -> None:
    await cluster.until(lambda: cluster.leader)
    leader, wanted = cluster.leader, cluster.nodes[name].status().member_id
    assert leader is not None
    await cluster.clients[leader.config.name].maintenance.move_leader(wanted)
    await cluster.until(lambda: all(node.status().leader_id == wanted for node in cluster.nodes.values()))

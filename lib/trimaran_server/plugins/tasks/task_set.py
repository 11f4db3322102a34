"""All tasks of one node: their start, their stop and their metrics."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import trio

from trimaran.metrics.family import Family, FamilyKind, checked_family, labelled
from trimaran_server.node import Node
from trimaran_server.plugins.tasks.declarations import OpenedTask
from trimaran_server.plugins.tasks.runner import Runner
from trimaran_server.plugins.tasks.stalls import Stalls


class TaskSet:
    """Create it before the member applies an entry."""

    def __init__(self, tasks: Sequence[OpenedTask], node: Node) -> None:
        if any(each.plugin.reads_log for each in tasks):
            from trimaran_server.services.maintenance.journal import serve_journal  # few members need it

            serve_journal(node.pipeline, node.replica.store_work, node.corruption.require_confirmed)
        self._log = node.log
        # Well before the followers would start an election.
        self._stalls = Stalls(node.log, node.config.election_timeout_s / 4)
        self._runners = [Runner(each, node, self._stalls) for each in tasks]
        self._metrics_errors: dict[str, str] = {}
        node.task_metrics = self.metrics

    def start(self, nursery: trio.Nursery) -> None:
        for runner in self._runners:
            nursery.start_soon(runner.serve)

    async def stop(self) -> None:
        """Cancel the tasks, and wait until they have ended, or their grace period has. Cannot be cancelled."""
        with trio.CancelScope(shield=True):
            await _stop([each for each in self._runners if not each.reads_log])
            await _stop([each for each in self._runners if each.reads_log])  # after the others' last writes

    def metrics(self) -> Iterator[Family]:
        yield _per_task(
            FamilyKind.GAUGE,
            "trimaran_task_running",
            "Whether the task is running on this member.",
            {each.name: int(each.is_running) for each in self._runners},
        )
        yield _per_task(
            FamilyKind.GAUGE,
            "trimaran_task_failing",
            "Whether the task has failed on this member, and has not run for 30 s since.",
            {each.name: int(each.is_failing) for each in self._runners},
        )
        yield _per_task(
            FamilyKind.COUNTER,
            "trimaran_task_failures_total",
            "Runs of the task that ended with an exception.",
            {each.name: each.reports.failures for each in self._runners},
        )
        yield _per_task(
            FamilyKind.COUNTER,
            "trimaran_task_stalls_total",
            "Times that the task blocked the member for a quarter of the election timeout or longer.",
            {each.name: self._stalls.counts.get(each.name, 0) for each in self._runners},
        )
        yield _per_task(
            FamilyKind.COUNTER,
            "trimaran_task_busy_seconds_total",
            "Time that the task has spent on the member's thread.",
            {each.name: self._stalls.busy_s.get(each.name, 0.0) for each in self._runners},
        )
        for runner in self._runners:
            yield from self._own_metrics(runner)

    def _own_metrics(self, runner: Runner) -> list[Family]:
        """Collect the task's metrics. An error is logged once, not at every scrape, and does not break /metrics."""
        try:
            return [checked_family(family) for family in getattr(runner.task, "metrics", list)()]
        except Exception as error:
            if self._metrics_errors.get(runner.name) != repr(error):
                self._metrics_errors[runner.name] = repr(error)
                self._log.error("task_metrics_failed", task=runner.name, error=repr(error))
            return []


async def _stop(runners: Sequence[Runner]) -> None:
    for runner in runners:
        runner.stop()
    for runner in runners:
        await runner.done.wait()


def _per_task(kind: FamilyKind, name: str, text: str, values: dict[str, float]) -> Family:
    return labelled(kind, name, text, "task", values)

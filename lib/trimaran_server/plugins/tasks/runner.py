"""The life of one task on one member: when it runs, how it is restarted, and how it is stopped.

Invariants: a member has at most one run of a task at a time. No exception of a task reaches the member, except
KeyboardInterrupt. When a run has ended, its client is closed.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from typing import Final

import trio

from trimaran.api.call import ConnectionAddress
from trimaran.backoff import Backoff
from trimaran.hooks.tasks import RunsOn, Task
from trimaran_client.client import Client
from trimaran_client.embedded.backend import EmbeddedBackend
from trimaran_server.callers.calls import Caller, CallerCalls
from trimaran_server.node import Node
from trimaran_server.plugins.tasks.declarations import OpenedTask
from trimaran_server.plugins.tasks.reports import Reports
from trimaran_server.plugins.tasks.stalls import Stalls
from trimaran_support.journal import IS_ALONE_PATH, READ_PATH, SNAPSHOT_PATH, WITNESS_PATH

#: The delay before a restart doubles from the first to the longest. A run that lasts for STEADY_S resets it.
FIRST_DELAY_S: Final = 0.25
LONGEST_DELAY_S: Final = 30.0
STEADY_S: Final = 30.0
#: How long a cancelled task can still use its client. With the member's own stop, it fits into Kubernetes's 30 s.
GRACE_S: Final = 5.0
_AT_STOP_S: Final = 10.0
_STUCK_ADVICE: Final = (
    "a cancelled task must end within 5 s: give its shielded scopes a deadline, and never catch Cancelled"
)


class _Run:
    def __init__(self, calls: CallerCalls) -> None:
        self.calls = calls
        #: Shielded, so that a Cancelled never leaves the run together with the task's own errors.
        self.scope = trio.CancelScope(shield=True)
        self.ended = trio.Event()
        self.error: BaseException | None = None


class Runner:
    """Runs one task. `done` is set once the task or its grace period has ended, so the member need not wait longer."""

    def __init__(self, opened: OpenedTask, node: Node, stalls: Stalls) -> None:
        self.name = opened.plugin.name
        self.task = opened.task
        self.reports = Reports(node, self.name)
        self.is_running = False
        self.done = trio.Event()
        self._leader_only = opened.plugin.runs_on is RunsOn.ONE_MEMBER
        self.reads_log = opened.plugin.reads_log
        self._node = node
        self._caller = Caller(
            ConnectionAddress("in-process"),
            task_user=self.reports.user,
            # The operator has configured it to copy this member's data, and enabling auth must not end that.
            paths_without_role=(IS_ALONE_PATH, READ_PATH, SNAPSHOT_PATH, WITNESS_PATH) if self.reads_log else (),
            on_error=self.reports.call_failed,
        )
        self._stalls = stalls
        self._is_stopping = False
        self._is_stuck = False
        #: Cancels the current wait, when the task should no longer run here.
        self._waiting = trio.CancelScope()
        self._is_dismissed = False
        #: After a failure: when the next run will have lasted for STEADY_S.
        self._failing_until = -math.inf

    @property
    def is_failing(self) -> bool:
        return self._node.replica.now() < self._failing_until

    def stop(self) -> None:
        self._is_stopping = True
        self._dismiss()
        if self._is_stuck:
            self.done.set()

    def _dismiss(self) -> None:
        self._is_dismissed = True
        self._waiting.cancel()

    def _until_dismissed(self) -> trio.CancelScope:
        self._waiting = trio.CancelScope()
        if self._is_dismissed:
            self._waiting.cancel()
        return self._waiting

    async def serve(self) -> None:
        try:
            if self._leader_only:
                while not self._is_stopping:
                    await self._serve_one_term()
            else:
                await self._keep_running()
            if self.reads_log and hasattr(self.task, "at_stop") and not self.done.is_set():
                await self._at_stop(self.task.at_stop)
        finally:
            self.done.set()

    async def _at_stop(self, finish: Callable[[Client, bool], Awaitable[None]]) -> None:
        """Run the task's last step, even if the task has never run here: the other members may be stopping too."""
        self._is_dismissed = False
        is_leader, limit_s = self._node.member.is_leader, getattr(self.task, "at_stop_s", _AT_STOP_S)
        if (error := await self._run_once(lambda client: finish(client, is_leader), limit_s)) is not None:
            self.reports.failed(error)

    async def _serve_one_term(self) -> None:
        member, self._is_dismissed = self._node.member, False
        with self._until_dismissed():
            while not member.is_leader:
                await self._node.replica.host.wait_for_role_change()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._dismiss_after, member.order.term)
            await self._keep_running()
            with self._until_dismissed():
                await trio.sleep_forever()
            nursery.cancel_scope.cancel()

    async def _dismiss_after(self, term: int) -> None:
        member = self._node.member
        while member.is_leader and member.order.term == term:
            await self._node.replica.host.wait_for_role_change()
        self._dismiss()

    async def _keep_running(self) -> None:
        """Run the task, and restart it after failures, until it returns or is dismissed."""
        log = self._node.log
        backoff = Backoff(FIRST_DELAY_S, LONGEST_DELAY_S)
        while not self._is_dismissed:
            began = trio.current_time()
            log.info("task_started", task=self.name)
            error = await self._run_once(self.task)
            self._failing_until = -math.inf
            if error is None:
                log.info("task_stopped" if self._is_dismissed else "task_finished", task=self.name)
                return
            if self._is_dismissed:
                self.reports.failed(error)
                return
            if trio.current_time() - began >= STEADY_S:
                backoff.reset()
            delay_s = backoff.next_wait()
            self.reports.failed(error, restart_in_s=delay_s)
            self._failing_until = self._node.replica.now() + delay_s + STEADY_S
            with self._until_dismissed():
                await trio.sleep(delay_s)
        self._failing_until = -math.inf

    async def _run_once(self, task: Task, limit_s: float = math.inf) -> BaseException | None:
        run = _Run(CallerCalls(self._node, self._node.pipeline, self._caller))
        with self._stalls.watching():
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._call, task, run, name=self.reports.user)
                try:
                    with self._until_dismissed(), trio.move_on_after(limit_s):
                        await run.ended.wait()
                    run.scope.cancel()
                    await self._wait_for_grace(run)
                finally:  # if the node itself is cancelled, no call would get a response, so there is no grace period
                    run.scope.cancel()
                    run.calls.close()
                    with trio.CancelScope(shield=True):
                        await self._wait_for_end(run)
        return run.error

    async def _call(self, task: Task, run: _Run) -> None:
        self.is_running = True
        self._stalls.adopt(self.name)
        try:
            with run.scope:
                await task(Client(EmbeddedBackend(run.calls.calls)))
        except BaseException as error:
            if BaseExceptionGroup("", [error]).subgroup(KeyboardInterrupt) is not None:
                raise
            run.error = error
        finally:
            self.is_running = False
            run.ended.set()

    async def _wait_for_end(self, run: _Run) -> None:
        """Wait for the run to end, and log the delay: trio cannot abandon a task. A stopping member does not wait."""
        self._is_stuck = not run.ended.is_set()
        if self._is_stuck and self._is_stopping:
            self.done.set()
        while not run.ended.is_set():
            await self._wait_for_grace(run)
        self._is_stuck = False

    async def _wait_for_grace(self, run: _Run) -> None:
        with trio.move_on_after(GRACE_S):
            await run.ended.wait()
        if not run.ended.is_set():
            self._node.log.error("task_not_stopping", task=self.name, next_step=_STUCK_ADVICE)

"""The tasks plugin interface: background work that runs inside a member, such as a change feed or continuous backup.

A task is an async callable that takes a `trimaran.client.Client`. It runs in the member's trio loop, so it must not
block. It starts once the member is ready to serve, and is cancelled before the member stops. Its calls are made as the
user `task:NAME`, and are authorized, admitted and observed like a client's.

The same callable is used for every run on a member. If it has a method `metrics() -> Sequence[Family]`, every member
exports the result, also while the task is not running there. That method runs on the member's thread.

Errors. A task that raises is logged and started again, with a new client, after a delay that grows up to 30 seconds. An
exception from `open` aborts startup.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from enum import Enum
from functools import partial
from typing import Any

from trimaran.hooks.log import Logger
from trimaran.metrics.family import Family as Family
from trimaran.metrics.family import counter as counter
from trimaran.metrics.family import gauge as gauge

#: Version of this interface. A plugin declares the version it was written for; any other is refused when it is loaded.
TASKS_API_VERSION = 1

#: Takes a Client.
Task = Callable[[Any], Awaitable[object]]


class RunsOn(Enum):
    """Which of the members that have a task run it."""

    EVERY_MEMBER = "every member"
    """All of them, including learners. If the task returns, it runs again when the member restarts."""
    ONE_MEMBER = "one member"
    """The leader; the task is cancelled when its member stops leading. Runs on two members can overlap briefly.
    If the task returns, it runs again after the next election."""


@dataclass(frozen=True, slots=True)
class TaskOptions:
    """The kernel's settings for a task. `options` is the plugin's own table, as an `options_type` object.

    `member_name` is the member's `--name`. `wrappers` has the option table of each of its storage wrappers, by name, so
    that a task that copies data elsewhere can tell whether the store is encrypted.
    """

    log: Logger
    options: Any = None
    member_name: str = ""
    wrappers: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class TaskPlugin:
    """The declaration of a task.

    `open` is called once for each member, before its data directory is opened, and by `trimaran config show`. It should
    only check the options: the task itself creates files and connections. With `reads_log`, the member keeps its recent
    log entries and serves them to administrators, as continuous backup requires. The task itself needs no stored role to
    read them. If it has an async method `at_stop(client, is_leader)`, every member runs that when it stops: for up to
    10 s, or for the task's attribute `at_stop_s`.
    """

    name: str
    summary: str
    open: Callable[[TaskOptions], Task]
    runs_on: RunsOn = RunsOn.EVERY_MEMBER
    options_type: type | None = None
    reads_log: bool = False
    api_version: int = TASKS_API_VERSION


@dataclass(frozen=True, slots=True)
class TaskFunction:
    """An embedding program's function as a task. `name` defaults to the function's."""

    function: Task
    name: str = ""
    runs_on: RunsOn = RunsOn.EVERY_MEMBER

    def __post_init__(self) -> None:
        function = self.function.func if isinstance(self.function, partial) else self.function
        object.__setattr__(self, "name", self.name or getattr(function, "__name__", type(function).__name__))


def on_one_member(function: Task, name: str = "") -> TaskFunction:
    """Run an embedding program's function only on the leader: `open_node(tasks=[on_one_member(feed)])`."""
    return TaskFunction(function, name, RunsOn.ONE_MEMBER)

"""Turns the `tasks` setting, which has names, declarations and functions, into tasks that are ready to run."""

from __future__ import annotations

import inspect
import re
from typing import Any, Final, NamedTuple

from trimaran.hooks.loader import TASKS, PluginError, Plugins, make_options
from trimaran.hooks.log import Logger
from trimaran.hooks.tasks import RunsOn, Task, TaskFunction, TaskOptions, TaskPlugin
from trimaran.runtime.base.config import NodeConfig

#: A name is part of a user's name and of an option's path, in which dots are separators.
_NAME: Final = re.compile(r"[\w-]{1,64}")


class OpenedTask(NamedTuple):
    plugin: TaskPlugin
    task: Task


def open_all(config: NodeConfig, plugins: Plugins, log: Logger) -> list[OpenedTask]:
    """Validate and open the configured tasks. Raises PluginError."""
    names: dict[str, TaskPlugin] = {}
    wanted = [config.tasks] if isinstance(config.tasks, str) else config.tasks
    for plugin in (_declaration(each, plugins) for each in wanted):
        if not _NAME.fullmatch(plugin.name):
            raise PluginError(
                f"{plugin.name!r} is not a valid task name: use up to 64 letters, digits, underscores and dashes, "
                "and name a function with TaskFunction(function, name)"
            )
        if plugin.name in names:
            raise PluginError(f"two tasks are called {plugin.name!r}: list each task once, under its own name")
        if not isinstance(plugin.runs_on, RunsOn):
            raise PluginError(f"task {plugin.name!r} has runs_on={plugin.runs_on!r}: use a member of RunsOn")
        names[plugin.name] = plugin
    return [OpenedTask(plugin, _open(plugin, config, log)) for plugin in names.values()]


def _declaration(given: Any, plugins: Plugins) -> TaskPlugin:
    if isinstance(given, TaskPlugin):
        return given
    if not isinstance(given, TaskFunction) and not callable(given):
        loaded: TaskPlugin = plugins.load(TASKS, given)
        return loaded
    plain = given if isinstance(given, TaskFunction) else TaskFunction(given)
    return TaskPlugin(plain.name, "a function of the embedding program", lambda _: plain.function, plain.runs_on)


def _open(plugin: TaskPlugin, config: NodeConfig, log: Logger) -> Task:
    tables = config.plugin_options
    options = make_options(plugin, tables.get(f"tasks.{plugin.name}", {}))
    wrapper_names = [each if isinstance(each, str) else each.name for each in config.wrappers]
    wrappers = {name: tables.get(f"wrapper.{name}", {}) for name in wrapper_names}
    try:
        task = plugin.open(TaskOptions(log, options, config.name, wrappers))
    except Exception as error:
        raise PluginError(f"task {plugin.name!r} cannot be opened: {error}") from error
    _check(plugin.name, task)
    return task


def _check(name: str, task: Any) -> None:
    """Require an async callable with one argument. A plain function would run to its end in the member's loop."""
    if not inspect.iscoroutinefunction(task) and not inspect.iscoroutinefunction(type(task).__call__):
        raise PluginError(f"task {name!r} must be an async function, or have an async __call__, but is {task!r}")
    try:
        inspect.signature(task).bind("client")
    except TypeError as error:
        raise PluginError(f"task {name!r} must take one argument, the client: {error}") from error

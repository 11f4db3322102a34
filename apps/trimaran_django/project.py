"""The project's client, and the background jobs that its modules have declared.

Invariant: a test run never opens the configured store, and starts no job.
"""

from __future__ import annotations

import atexit
import os
import sys
import unittest.signals
from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager, suppress
from functools import wraps
from pathlib import Path
from traceback import walk_stack
from typing import Any, Final, NamedTuple
from weakref import WeakSet

from django.apps import apps
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured

import trimaran
from trimaran.file_status import is_file, seems
from trimaran.platforms import register_at_fork
from trimaran_client.blocking.adapters import inner_of
from trimaran_client.blocking.client import OpenClient
from trimaran_client.process.forking import Process
from trimaran_django.spare import SpareStore, open_test_store

#: The settings that a test's store inherits. They decide which requests succeed, and write nothing.
_FOR_TESTS: Final = ("admission", "max_request_bytes", "max_txn_ops")
_NOT_ISOLATED: Final = (
    "a test would use the real store: run the tests with `manage.py test`; or with Django's runner, and "
    'TEST_RUNNER = "trimaran_django.testing.Runner"; or with `pytest -p trimaran_django.fixtures`'
)


class Declaration(NamedTuple):
    """A declared consumer or periodic job. `identify` opens the store; of those with equal results, the last wins."""

    start: Callable[[], object]
    identify: Callable[[], Hashable]
    #: None for a periodic job.
    queue: str | None
    is_from_import: bool


class Project:
    def __init__(self) -> None:
        #: Set by the test runner, the pytest plugin and `manage.py test`.
        self.is_isolated = False
        #: By their handles.
        self.jobs: dict[object, Declaration] = {}
        self.live_values: WeakSet[object] = WeakSet()
        self.started_in: Process | None = None
        #: The argument of `start`.
        self.queues: frozenset[str] | None = None
        #: Has one client at most. A lock would be unsafe in a fork, so threads may open several, and `setdefault` chooses.
        self.opened: dict[None, OpenClient] = {}
        self._spare = SpareStore()
        self._is_in_test = False

    def client(self) -> OpenClient:
        if not self.is_isolated and _is_runner_active():  # the store may have been opened before the tests began
            raise ImproperlyConfigured(_NOT_ISOLATED)
        if (client := self.opened.get(None)) is None:
            client = self.opened.setdefault(None, own := self._open())
            if client is not own:
                own.close()
        return client

    def close(self) -> None:
        """Close the client, so that the next call opens another."""
        stop()
        self.opened.clear()

    def isolate(self) -> None:
        if (client := self.opened.get(None)) and inner_of(client).backend.endpoints:
            raise ImproperlyConfigured("the real store was opened before the tests began: do not call it at import")
        if not self.is_isolated:
            atexit.register(self.end_tests)
        self.is_isolated = True
        self.close()

    def isolate_test_cases(self) -> None:
        """Like `isolate`, and give each unittest case its own store. Every runner calls a case, whatever else it replaces."""
        self.isolate()
        if not hasattr(call := unittest.TestCase.__call__, "trimaran_isolates"):

            @wraps(call)
            def call_isolated(*args: Any, **kwargs: Any) -> Any:
                with self.one_test():
                    return call(*args, **kwargs)

            vars(call_isolated)["trimaran_isolates"] = True
            unittest.TestCase.__call__ = call_isolated  # type: ignore[method-assign]

    def forget_parents_store(self) -> None:
        """In a forked worker of a parallel run. A process that a test itself forks gets ForkedClient instead."""
        if self.is_isolated and not self._is_in_test:
            self.opened.clear()

    def end_tests(self) -> None:
        self.close()
        self._spare.close()

    @contextmanager
    def one_test(self) -> Iterator[None]:
        """Give the block an empty store, and undo its changes to the jobs, except those of modules that it imports.

        Inside another such block, as when a test runs another, it does nothing.
        """
        if self._is_in_test:
            yield
            return
        before = self.jobs.copy()
        self.close()
        if settings.configured:
            # The first call reports invalid settings.
            with suppress(ImproperlyConfigured, trimaran.ConfigError, AttributeError, TypeError, ValueError):
                self._spare.prepare(_for_tests(given_settings()))
        self._is_in_test = True
        try:
            yield
        finally:
            self._is_in_test = False
            self.jobs = before | {handle: job for handle, job in self.jobs.items() if job.is_from_import}
            self.close()

    def declare(
        self,
        handle: object,
        start_job: Callable[[], object],
        identify: Callable[[], Hashable] = object,
        queue: str | None = None,
    ) -> None:
        is_from_import = any(
            "importlib._bootstrap" in frame.f_code.co_filename for frame, _ in walk_stack(sys._getframe())
        )
        self.jobs[handle] = Declaration(start_job, identify, queue, is_from_import)
        if self.started_in is Process.current and self.runs(queue):
            start_job()

    def runs(self, queue: str | None) -> bool:
        """Whether `start` has chosen the consumers of that queue, or for None the periodic jobs."""
        return self.queues is None or queue in self.queues

    def _open(self) -> OpenClient:
        given = given_settings()
        # pytest-django loads the apps before any plugin can isolate the store.
        if self.is_isolated or (not apps.ready and _is_called_by("_pytest.main", "_pytest.config")):
            return self._spare.take(for_tests := _for_tests(given)) or open_test_store(for_tests)
        if is_pytest() or _is_called_by("unittest.case", "unittest.loader"):
            raise ImproperlyConfigured(_NOT_ISOLATED)
        if not names_a_store(given):
            raise ImproperlyConfigured('settings.TRIMARAN names no store: it needs the key "location", in lower case')
        return trimaran.open_store_blocking(**given)


PROJECT: Final = Project()
register_at_fork(after_in_child=PROJECT.forget_parents_store)


def stop() -> None:
    """Let the current jobs finish, and close the store. The interpreter's exit does the same.

    >>> import trimaran_django
    >>> trimaran_django.stop()
    """
    PROJECT.started_in = None
    if client := PROJECT.opened.get(None):
        client.close()


def is_pytest() -> bool:
    """A guess, since a test's subprocess inherits the variables. So it must never choose a store."""
    return "pytest" in sys.modules and bool({"PYTEST_VERSION", "PYTEST_CURRENT_TEST"} & os.environ.keys())


def _is_runner_active() -> bool:
    """Whether Django has set up its test environment, or a unittest runner has registered its result."""
    state = getattr(sys.modules.get("django.test.utils"), "_TestState", None)
    return hasattr(state, "saved_data") or bool(getattr(unittest.signals, "_results", None))


def _is_called_by(*modules: str) -> bool:
    return any(frame.f_globals.get("__name__") in modules for frame, _ in walk_stack(sys._getframe()))


def _is_test_command() -> bool:
    """Whether this is Django's own command `test`, and not that of another script or package."""
    if sys.argv[1:2] != ["test"]:
        return False
    script = Path(sys.argv[0])
    return script.stem in ("manage", "django-admin") or script.parts[-2:] == ("django", "__main__.py")


def given_settings() -> dict[str, Any]:
    if not isinstance(given := getattr(settings, "TRIMARAN", {}), dict):
        raise ImproperlyConfigured('settings.TRIMARAN must be a dict, such as {"location": BASE_DIR / "data"}')
    return given


def names_a_store(given: dict[str, Any]) -> bool:
    return any(map(given.get, ("location", "data_dir", "config_file")))


def _for_tests(given: dict[str, Any]) -> dict[str, Any]:
    """The settings of a test's store, from the project's files and keywords. Raises ConfigError for an invalid file."""
    # Only now, because these load all settings.
    from trimaran_host.shared.plan import is_config_file
    from trimaran_settings.keywords import read_settings
    from trimaran_settings.model import SETTINGS
    from trimaran_settings.plugin_options import overlaid

    files = [given["config_file"]] if given.get("config_file") else []
    location = os.path.expanduser(given.get("location") or "")
    if is_config_file(location) and seems(is_file, location):  # a member's file may exist only in production
        files.append(location)
    settings: dict[str, Any] = {}
    tables: dict[str, Any] = {}
    for path in files:  # the other settings are not parsed, so a test needs none of their secrets
        file, found = read_settings(path, given.get("name"), only=(*_FOR_TESTS, "plugin_option"))
        settings |= found
        tables = overlaid(tables, file.plugin_options)
    settings |= {name: value for name, value in given.items() if value is not None}
    tables = overlaid(tables, given.get("plugin_options") or {})
    flags = SETTINGS["plugin_option"].syntax.parse(settings.get("plugin_option") or ())
    return {name: settings.get(name) for name in _FOR_TESTS} | {
        "plugin_options": {name: table for name, table in tables.items() if name.startswith("admission")},
        "plugin_option": [(path, value) for path, value in flags if path.startswith("admission.")],
    }


if _is_test_command():  # an editor may replace the project's runner with --testrunner
    PROJECT.isolate_test_cases()

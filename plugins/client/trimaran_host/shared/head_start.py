"""Starts the host of a closed store before the client's modules are imported, so that both processes load at once.

To the store, this is one more client, which launches a host and leaves once the real one has joined. It never waits for
the host and reports no errors: the real client meets the same obstacle. It must import neither trio nor protobuf.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

from trimaran.failures import StartupError
from trimaran_client.file_locks import is_locked
from trimaran_client.timeouts import GRACE_S
from trimaran_host.shared.joining import Entry
from trimaran_host.shared.launch import HOSTED, launched
from trimaran_host.shared.plan import Plan, is_config_file, make_plan
from trimaran_host.shared.run_directory import POLL_S, RunDirectory
from trimaran_host.shared.terms import has_server, read_terms
from trimaran_support.locations import expand_home


@contextmanager
def head_start(location: str | os.PathLike[str] | None) -> Iterator[None]:
    """The block must open the store without settings. Does nothing unless `location` is a closed store's directory."""
    with ExitStack() as stack:
        with suppress(OSError, StartupError):
            if location is not None and not is_config_file(expand_home(location)):
                _start(make_plan(location, {}), stack)  # a URL raises ConfigError
        yield


def _start(plan: Plan, stack: ExitStack) -> None:
    run, entry = RunDirectory(plan.data_dir), Entry(plan)
    if plan.data_dir in HOSTED or is_locked(run.host_lock) or run.has_clients() or has_server(run):
        return
    entry.prepare()
    if not entry.try_to_join():
        return
    stack.callback(_leave, entry, run)
    if read_terms(run) == plan.terms and (lock := run.try_lock(run.host_lock)):
        with lock:
            if not run.taken():
                stack.enter_context(launched(plan, run, lock))


def _leave(entry: Entry, run: RunDirectory) -> None:
    """If opening has failed, this is the last client, which waits for the host."""
    entry.close()
    with suppress(OSError):  # the error of opening matters more
        for _ in range(round(GRACE_S / POLL_S)):
            if run.has_clients() or not is_locked(run.host_lock):
                return
            time.sleep(POLL_S)

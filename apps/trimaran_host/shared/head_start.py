"""Shortens a program's first `open_store_blocking`, by starting the host before the client's modules are imported.

The program and the host then load their modules concurrently. To the store, the head start is one more client: it
joins, launches a host, and leaves once the real client has joined. It has to join, because a host without clients
exits.

It never waits for the host to be ready, and it reports no errors. If the directory is not writable, for example, the
real client runs into the same problem a moment later and raises the error.
This module must import neither trio nor protobuf, since their import time is what it is meant to overlap.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from trimaran.failures import StartupError
from trimaran_client.life.timeouts import GRACE_S
from trimaran_host.shared.decision import Role, Step, StoreState
from trimaran_host.shared.launch import HOSTED, launched
from trimaran_host.shared.participant import POLL_S, Participant
from trimaran_host.shared.plan import Plan, is_config_file, make_plan
from trimaran_host.shared.profile import is_profile
from trimaran_host.shared.run_directory import RunDirectory


@contextmanager
def head_start(location: str | os.PathLike[str] | None) -> Iterator[None]:
    """Start the host early, if `location` is a closed store's directory. The block must open it without settings."""
    with ExitStack() as stack:
        with suppress(OSError, StartupError):
            if location is not None and not (
                is_config_file(path := os.path.expanduser(location)) or is_profile(Path(path))
            ):
                _start(make_plan(location, {}), stack)  # a URL raises ConfigError
        yield


def _start(plan: Plan, stack: ExitStack) -> None:
    participant = Participant(run := RunDirectory(plan.data_dir), plan.terms)
    if plan.data_dir not in HOSTED and run.observe().store is StoreState.CLOSED:
        stack.callback(_leave, participant)
        if participant.turn(Role.PROGRAM) is Step.JOIN and participant.turn(Role.PROGRAM) is Step.LAUNCH:
            stack.enter_context(launched(plan, run, participant.take_lock()))
        participant.release()


def _leave(participant: Participant) -> None:
    """Leave the store. If opening has failed, this is the last client, which waits for the host."""
    participant.close()
    with suppress(OSError, StartupError):  # the error of opening matters more
        for _ in range(round(GRACE_S / POLL_S)):
            if participant.turn(Role.LEAVING_PROGRAM) is Step.EXIT:
                return
            time.sleep(POLL_S)

"""Starts the background process that hosts a shared store (trimaran_host/background.py), and waits for its exit.

The host is a new interpreter, so it inherits no thread or library state. It forks once and has its own session, so it
is not the program's child: a server such as gunicorn does not mistake it for a worker, and Ctrl-C does not reach it.

The host inherits `host.lock` already locked. So when eight workers open a store concurrently, the other seven see that
a host is starting, even before its interpreter has loaded. Its standard input is a socket, on which it reads a pickled
request, and later reports in JSON that it is ready or why it has failed.
"""

from __future__ import annotations

import json
import os
import pickle
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

import anyio

import trimaran
from trimaran.disk.forks import release_in_children
from trimaran.failures import StartupError
from trimaran.file_status import exists, seems
from trimaran_client.life.in_progress import in_progress
from trimaran_client.process.file_locks import NO_FORK, LockFile, is_locked
from trimaran_client.process.log_relay import LOG
from trimaran_client.process.system import NO_SIGNAL
from trimaran_host.shared.decision import Role, Step
from trimaran_host.shared.participant import Participant
from trimaran_host.shared.plan import Plan
from trimaran_host.shared.releases import PROTOCOL
from trimaran_host.shared.run_directory import RunDirectory

_BOOTSTRAP: Final = (
    "import os; os.fork() and os._exit(0); import gc, pickle, sys; gc.disable(); "
    "sys.path[:], request = pickle.load(sys.stdin.buffer); "
    "from trimaran_host.background import main; main(sys.argv[1], **request)"
)
#: How long the last client waits for the host to exit, which may take 10 s to complete a backup.
EXIT_S: Final = 20.0
_EXIT_POLL_S: Final = 0.005
_SEND_S: Final = 30.0
#: In a host: its own directory.
HOSTED: Final[set[Path]] = set()


async def launch(plan: Plan, run: RunDirectory, lock: LockFile, **role: Any) -> bool:
    """Wait until a new host is ready or has exited. False if it has died. Raises its StartupError, or OSError.

    `role` has further arguments of its `main`. Closes `lock`. If this is cancelled after the host has forked from its
    starter, the host continues for the other clients.
    """
    with launched(plan, run, lock, **role) as channel:
        report = await _read_report(channel)
    if report.endswith(b"\n") and (failure := json.loads(report)):
        kind = getattr(trimaran, failure["kind"], None)
        raise (kind if isinstance(kind, type) and issubclass(kind, StartupError) else StartupError)(failure["text"])
    return report.endswith(b"\n")


@contextmanager
def launched(plan: Plan, run: RunDirectory, lock: LockFile, **role: Any) -> Iterator[socket.socket]:
    """Like `launch`, but yields the socket on which the host will report.

    It sends without awaiting, so that a blocked event loop does not hold up the other clients' host.
    """
    request = {"version": PROTOCOL, "lock": lock.fileno(), "settings": plan.pickled_settings, **role}
    with lock, NO_FORK:
        own, other = socket.socketpair()
        release_in_children(own)
        try:
            with other:
                os.set_blocking(other.fileno(), True)  # even after socket.setdefaulttimeout, or under gevent
                starter = _spawn(plan, run, lock, other)
        except BaseException as error:
            own.close()
            if isinstance(error, PermissionError) and (owner := run.other_owner()):
                raise StartupError(
                    f"the host must run as user {owner[0]}, who owns {plan.data_dir}, but cannot ({error}): use a Python "
                    "that this user can run, or give the directory to root with `chown -R`"
                ) from error
            raise
    try:
        with own:
            own.settimeout(_SEND_S)  # it only waits if the request exceeds the socket's buffer
            with suppress(ConnectionError):  # the host has died
                own.sendall(pickle.dumps((plan.import_path, request)), NO_SIGNAL)
            yield own
    finally:
        starter.kill()  # it has exited long ago, unless this was cancelled immediately
        starter.wait()
        _reap_later(starter.pid)


def _reap_later(group: int) -> None:
    """Collect the host when it exits, if this process has inherited it, as a container's first process does."""

    def reap() -> None:
        with suppress(ChildProcessError):  # the program collects its children itself
            while True:
                os.waitpid(-group, 0)

    # ChildProcessError is the usual case: another process has inherited the host. Python 3.12 and later raise
    # RuntimeError for a thread that starts while the program exits. The host need not be collected then.
    with suppress(ChildProcessError, RuntimeError):
        os.waitpid(-group, os.WNOHANG)
        threading.Thread(target=reap, name="trimaran-reaper", daemon=True).start()


async def leave(client: Participant, role: Role, timeout_s: float | None = None) -> None:
    """Close the client's entry. If it was the last, wait for the host to exit, even if this task is cancelled.

    By default, it waits for EXIT_S, and longer if the host is waiting for its backup.
    """
    has_joined = client.file.is_in_place()
    client.close()
    if has_joined:
        await _wait_for_exit(client, role, timeout_s)


async def _wait_for_exit(process: Participant, role: Role, timeout_s: float | None) -> None:
    began, may_extend, timeout_s = anyio.current_time(), timeout_s is None, timeout_s or EXIT_S
    try:
        with anyio.CancelScope(shield=True):
            while process.turn(role) is Step.WAIT:
                if may_extend and is_locked(process.run.saving_lock):
                    from trimaran_backup.launcher import LONG_STOP_S  # only now, because its package loads pluggy

                    may_extend, timeout_s = False, timeout_s + LONG_STOP_S
                    in_progress().delay_exit(timeout_s)
                if anyio.current_time() >= began + timeout_s:
                    raise TimeoutError(f"it has not exited within {timeout_s:g} s")
                await anyio.sleep(_EXIT_POLL_S)
    except (OSError, StartupError) as error:
        LOG.warning("the host of %s may still be running: %s", process.run.data_dir, error)


def _spawn(plan: Plan, run: RunDirectory, lock: LockFile, stdin: socket.socket) -> subprocess.Popen[bytes]:
    owner = run.other_owner()
    identity: dict[str, Any] = {"user": owner[0], "group": owner[1], "extra_groups": []} if owner else {}
    with run.open(run.log, os.O_APPEND) as log:
        return subprocess.Popen(  # noqa: S603
            [_interpreter(), "-P", "-c", _BOOTSTRAP, plan.data_dir],
            stdin=stdin.fileno(),
            stdout=log.fileno(),
            stderr=log.fileno(),
            pass_fds=[lock.fileno()],
            cwd=plan.working_directory if os.access(plan.working_directory, os.X_OK) else "/",  # noqa: TID251 - any directory works
            env=plan.environment,
            start_new_session=True,
            **identity,
        )


def _interpreter() -> str:
    """Find the Python for the host. In a server that embeds Python, such as uWSGI, `sys.executable` is the server."""
    if getattr(sys, "frozen", False):
        raise StartupError(
            "a frozen program, such as PyInstaller's, cannot start a shared store's host process: use open_node_blocking, "
            "or run `trimaran serve` on the directory"
        )
    installed = Path(sys.exec_prefix, "bin", f"python{sys.version_info.major}.{sys.version_info.minor}")
    for path in (Path(sys.executable or ""), installed):
        if path.name.lower().startswith("python") and seems(exists, path):
            return str(path)
    raise StartupError(
        f"there is no Python interpreter for the store's host process at {installed}: run `trimaran serve` on the "
        "directory, or use open_node_blocking"
    )


async def _read_report(channel: socket.socket) -> bytes:
    report = b""
    with suppress(ConnectionError):  # the host has died
        while not report.endswith(b"\n"):
            await anyio.wait_readable(channel)
            if not (data := channel.recv(65536)):
                break
            report += data
    return report

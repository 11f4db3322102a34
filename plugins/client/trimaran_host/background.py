"""The background process that hosts a shared store, from its launch (trimaran_host/shared/launch.py) to its exit.

It stops in order when its last client has gone, when its lock is replaced or removed, or on SIGTERM. Any remaining
clients then start another, unless there is a successor (succession.py).
"""

from __future__ import annotations

import gc
import json
import logging
import os
import pickle
import signal
import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, NoReturn

import trio

import trimaran
from trimaran.failures import StartupError, failures_of
from trimaran.hooks.loader import Plugins
from trimaran.node import ConfigError, NodeConfig
from trimaran_client.file_locks import LockFile, is_locked
from trimaran_host.closed_store import guest_settings
from trimaran_host.ports import record_ports
from trimaran_host.process import tune_process
from trimaran_host.rollback import finish_downgrade, wait_for_rollback
from trimaran_host.shared.launch import HOSTED
from trimaran_host.shared.notices import NoticeWriter
from trimaran_host.shared.run_directory import RunDirectory, write_failure
from trimaran_host.shared.terms import FIRST_RELEASE, NO_DIGEST, StoreConflictError, Terms, read_terms, series
from trimaran_host.sharing import POLL_S, RETRY_S, sharing, wait_for_lock
from trimaran_host.starting.program import run_node
from trimaran_host.succession import succeed
from trimaran_settings.keywords import Resolved, resolve
from trimaran_support.draining import drain_all
from trimaran_support.log_output import drain_outputs

#: A longer log is renamed to `host.log.1`.
_LOG_BYTES_MAX: Final = 4 << 20
#: How long a stop may take before the process exits anyway. The files in deploy/ allow the same time.
_STOP_S: Final = 30.0
#: A short script waits for the host's exit. So for this long after it is ready, the host looks for clients more often.
_EARLY_S: Final = 0.5
_EARLY_POLL_S: Final = 0.005
_LOG: Final = logging.getLogger("trimaran")


def main(
    directory: str,
    *,
    version: str,
    lock: int,
    settings: bytes,
    pending: dict[str, Any] | None = None,
    is_for_guests: bool = False,
) -> NoReturn:
    """`pending` has the terms of a successor."""
    run = RunDirectory(Path(directory))
    HOSTED.add(run.data_dir)
    os.set_inheritable(lock, False)
    signal.pthread_sigmask(signal.SIG_SETMASK, [])  # the mask of the client's thread is inherited
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    logging.basicConfig(format="%(asctime)s [%(process)d] %(levelname)s %(message)s")
    _LOG.setLevel(logging.DEBUG)  # `log_level` filters
    host, code = _Host(run, lock, is_for_guests=is_for_guests), 0
    try:
        threading.Thread(target=host.watch, name="trimaran-clients", daemon=True).start()
        resolved = guest_settings(run) if is_for_guests else _resolved(run.data_dir, version, settings)
        trio.run(host.run, resolved, Terms(**pending) if pending else None)
        _report(None)  # in case it was stopped before it was ready
    except BaseException as group:
        error, code = failures_of(group)[0], 1
        _LOG.error("host_failed %s", error, exc_info=not isinstance(error, StartupError))
        failure = _described(error, run)
        write_failure(host.lock, failure["text"])
        _report(failure)
    drain_outputs()
    os._exit(code)  # a plugin's thread must not keep it running


def _resolved(data_dir: Path, version: str, settings: bytes) -> Resolved:
    if series(version) != series(FIRST_RELEASE):
        raise StoreConflictError(
            f"the program runs trimaran {version}, but {trimaran.__version__} is installed now: restart all processes "
            "that have the store open"
        )
    keywords, ignored, doubtful = pickle.loads(settings)  # noqa: S301  # from the process that has started this one
    resolved = resolve({"log_level": "info", **keywords, "data_dir": data_dir})
    _check_restartable(resolved.config)
    return resolved._replace(ignored=ignored, doubtful=doubtful)


def _check_restartable(config: NodeConfig) -> None:
    """Refuse settings that are unsafe to repeat, because any client may restart the host with them."""
    plugins = Plugins()
    if config.force_new_cluster:
        raise ConfigError("force_new_cluster is for a single start: use it with `trimaran serve`")
    if plugins.order(config.order).open_consensus:
        for plugin in map(plugins.storage, filter(None, (config.storage, config.log_storage))):
            if not plugin.on_disk:
                raise ConfigError(
                    f"a shared store cannot use the storage {plugin.name}, which would lose its data with the host "
                    "process: use a temporary directory, or open_node_blocking"
                )


def _described(error: BaseException, run: RunDirectory) -> dict[str, str]:
    if not isinstance(error, StartupError):
        text = f"a host process has failed with {type(error).__name__} ({error}): see {run.log}"
        return {"kind": "StartupError", "text": text}
    kind = next(each.__name__ for each in type(error).__mro__ if each.__name__ in dir(trimaran))
    return {"kind": kind, "text": str(error)}


def _report(failure: dict[str, str] | None) -> None:
    with suppress(OSError):  # the client has stopped waiting
        os.write(0, json.dumps(failure).encode() + b"\n")
    with open(os.devnull, "r+b") as null:
        os.dup2(null.fileno(), 0)


class _Host:
    def __init__(self, run: RunDirectory, lock: int, *, is_for_guests: bool) -> None:
        self._run = run
        self._is_for_guests = is_for_guests
        self.lock = LockFile(run.host_lock, lock)
        #: The same file, under the name that it has until a successor takes over.
        self._early_lock = LockFile(run.next_lock, lock)
        #: What a stop cancels: the whole start, which may wait for other members; later only the wait for the stop.
        self._until_stop = trio.CancelScope()
        self._ready = threading.Event()

    async def run(self, resolved: Resolved, pending: Terms | None) -> None:
        gc.freeze()
        tune_process()
        gc.enable()
        if pending is not None:
            write_failure(self.lock, "")  # an earlier successor may have left its error
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._stop_on_signal)
            with self._until_stop:
                if pending is None or await succeed(self._run, pending, resolved):
                    await self._serve(resolved)
            nursery.cancel_scope.cancel()
        _LOG.info("stopped")

    async def _serve(self, resolved: Resolved) -> None:
        run = self._run
        _LOG.addHandler(NoticeWriter(run))
        record_ports(run, resolved.config)
        if self._is_for_guests:
            self._guest_lock = await wait_for_lock(run, run.guest_lock)  # until the process exits
        elif read_terms(run).digest == NO_DIGEST:  # this release was installed under a running program
            resolved = resolved._replace(config=replace(resolved.config, keeps_version=True))
        async with run_node(None, None, lambda: resolved) as node:
            self._until_stop = trio.CancelScope()
            gc.freeze()
            write_failure(self.lock, "")
            async with sharing(node, run, self.lock, is_programs_own=True):
                _LOG.info("ready version=%s", trimaran.__version__)
                _report(None)
                self._ready.set()
                with self._until_stop:
                    await wait_for_rollback(run, node)
                await finish_downgrade(node)
                await drain_all(node.frontends)

    async def _stop_on_signal(self) -> None:
        with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
            async for number in signals:
                _LOG.info("stopping signal=%s", signal.Signals(number).name)
                self._until_stop.cancel()

    def watch(self) -> None:
        """On its own thread, so that the process ends even if a plugin or the disk blocks the node."""
        for _ in self._polls():
            self._rotate_log()
            try:
                if reason := self._reason_to_stop():
                    break
            except (OSError, StartupError) as error:
                _LOG.warning("clients_unknown reason=%s", error)
                time.sleep(RETRY_S)
        _LOG.info("stopping: %s", reason)
        os.kill(os.getpid(), signal.SIGTERM)
        time.sleep(_STOP_S)
        _LOG.error("the node has not stopped within %g s", _STOP_S)
        os._exit(1)

    def _polls(self) -> Iterator[None]:
        """Yields whenever a check is due, without end."""
        while not self._ready.is_set():
            yield
            self._ready.wait(POLL_S)
        early_until = time.monotonic() + _EARLY_S
        while True:
            yield
            time.sleep(_EARLY_POLL_S if time.monotonic() < early_until else POLL_S)

    def _reason_to_stop(self) -> str:
        run = self._run
        if not (self._early_lock.is_in_place() or self.lock.is_in_place()):
            return "its lock was replaced or removed"
        if self._is_for_guests and is_locked(run.next_lock):
            return "a program is opening the store"
        is_used = run.has_guests if self._is_for_guests else run.has_clients
        if is_used() or (lock := run.try_lock(run.join_lock)) is None:
            return ""
        with lock:
            return "" if is_used() else "there is no client"

    def _rotate_log(self) -> None:
        with suppress(OSError):  # the log continues in the same file
            if os.fstat(2).st_size > _LOG_BYTES_MAX:
                with suppress(FileNotFoundError):
                    self._run.log.rename(f"{self._run.log}.1")
                with self._run.open(self._run.log, os.O_APPEND) as log:
                    os.dup2(log.fileno(), 1)
                    os.dup2(log.fileno(), 2)

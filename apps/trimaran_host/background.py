"""Runs the background process that hosts a shared store, from its launch (trimaran_host/shared/launch.py) to its exit.

`main` starts the node, listens on the store's socket, and reports to the launching client that it is ready or why it
has failed.

The host shuts down cleanly when its last client has gone, when its lock file is replaced or removed, or on SIGTERM. Any
remaining clients then start another host, unless a successor is taking over (succession.py). So killing the host does
not close the store: to close it, stop the programs that have it open.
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
from contextlib import AbstractAsyncContextManager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, NoReturn

import trio

import trimaran
from trimaran.failures import StartupError, failures_of
from trimaran.hooks.loader import Plugins
from trimaran.node import ConfigError, Node, NodeConfig
from trimaran_backup.launcher import LONG_STOP_S, Launcher
from trimaran_client.process.file_locks import LockFile
from trimaran_host.backup_failures import BackupFailures
from trimaran_host.client_log import hide_client_keys
from trimaran_host.closed_store import guest_settings
from trimaran_host.default_cache import open_with_cache
from trimaran_host.ports import record_ports
from trimaran_host.process import is_own_output, tune_process
from trimaran_host.rollback import finish_downgrade, wait_for_rollback
from trimaran_host.shared.decision import Role, Step
from trimaran_host.shared.launch import HOSTED
from trimaran_host.shared.notices import NoticeLog
from trimaran_host.shared.participant import Participant
from trimaran_host.shared.releases import PROTOCOL, is_too_old, series
from trimaran_host.shared.run_directory import RunDirectory, write_failure
from trimaran_host.shared.terms import StoreConflictError, Terms, environment_hash
from trimaran_host.sharing import IDLE_POLL_S, POLL_S, RETRY_S, sharing, wait_for_lock
from trimaran_host.starting.logs import node_logger
from trimaran_host.starting.program import run_node
from trimaran_host.starting.sequence import has_other_members, is_alone, may_have_peers, optional_observers
from trimaran_host.succession import succeed
from trimaran_server.shared_log.cache_directory import HOST_CACHE
from trimaran_settings.keywords import Resolved, resolve
from trimaran_settings.model import LOG_LEVELS
from trimaran_settings.protections import audit_file
from trimaran_support.draining import drain_all
from trimaran_support.log_output import drain_outputs

#: A longer log is renamed to `host.log.1`.
_LOG_BYTES_MAX: Final = 4 << 20
#: How long a stop may take before the process exits anyway. The files in deploy/ allow the same time.
_STOP_S: Final = 30.0
#: The pause between checks after a connection has closed. It then doubles, because the files change a moment later.
_PAUSE_S_MIN: Final = 0.002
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
    """Run the background host, and exit the process. `pending` has the terms of a successor."""
    run = RunDirectory(Path(directory))
    HOSTED.add(run.data_dir)
    os.set_inheritable(lock, False)
    signal.pthread_sigmask(signal.SIG_SETMASK, [])  # the mask of the client's thread is inherited
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    logging.basicConfig(format="%(asctime)s [%(process)d] %(levelname)s %(message)s")
    _LOG.setLevel(logging.DEBUG)  # `log_level` filters
    role = Role.HOST_FOR_COMMANDS if is_for_guests else Role.SUCCESSOR if pending else Role.HOST
    host, code = _Host(run, lock, role, Terms(**pending) if pending else Terms(trimaran.__version__, {})), 0
    try:
        threading.Thread(target=host.watch, name="trimaran-clients", daemon=True).start()
        if is_for_guests:
            resolved = guest_settings(run)
        else:
            _check_release(version, Terms(**pending) if pending else run.read_terms())
            resolved = _resolved(run.data_dir, settings)
        trio.run(host.run, resolved)
        _report(None)  # in case it was stopped before it was ready
    except BaseException as group:
        error, code = failures_of(group)[0], 1
        _LOG.error("host_failed %s", error, exc_info=not isinstance(error, StartupError))
        failure = _described(error, run)
        write_failure(host.lock, failure["text"])
        _report(failure)
    drain_outputs()
    os._exit(code)  # a plugin's thread must not keep it running


def _check_release(protocol: str, terms: Terms | None) -> None:
    """Refuse a program that may not run beside this release, which was installed after the program had started."""
    if terms is not None and is_too_old(terms.version):
        version = terms.version
    elif series(protocol) != series(PROTOCOL):
        version = protocol
    else:
        return
    raise StoreConflictError(
        f"the program runs trimaran {version}, but {trimaran.__version__} is installed now: restart all processes "
        "that have the store open"
    )


def _resolved(data_dir: Path, settings: bytes) -> Resolved:
    keywords, ignored, doubtful = pickle.loads(settings)  # noqa: S301  # from the process that has started this one
    resolved = resolve({"log_level": "info", **keywords, "data_dir": data_dir})
    _check_restartable(resolved.config)
    _check_audit_log(resolved.config)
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


def _check_audit_log(config: NodeConfig) -> None:
    file = audit_file(config.plugin_options)
    if file and is_own_output(file):
        raise ConfigError(
            f"audit_log cannot be {file} in a shared store, whose host process does not have the program's output: use "
            "a file, or in a container /proc/1/fd/1"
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
    """The background host: `run` serves the store, and `watch` decides on another thread when to stop."""

    def __init__(self, run: RunDirectory, lock: int, role: Role, terms: Terms) -> None:
        self._run, self._role, self._terms = run, role, terms
        self.lock = LockFile(run.host_lock, lock)
        #: Taken now, because importing a plugin may change the variables.
        self._environment = environment_hash(os.environ)
        #: What a stop cancels: the whole start, which may wait for other members; later only the wait for the stop.
        self._until_stop = trio.CancelScope()
        #: A client closes a connection just before it leaves, and so does a successor before it takes over.
        self._disconnected = threading.Event()
        self._pause_s_max = POLL_S
        #: Whether its stop waits for the backup. It then holds the lock until it exits.
        self._is_saving = False
        self._saving_lock: LockFile | None = None
        self._watcher = Participant(run, terms, self.lock.fileno())

    async def run(self, resolved: Resolved) -> None:
        gc.freeze()
        tune_process()
        gc.enable()
        if is_successor := self._role is Role.SUCCESSOR:
            write_failure(self.lock, "")  # an earlier successor may have left its error
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._stop_on_signal)
            with self._until_stop:
                successor = Participant(self._run, self._terms, self.lock.fileno(), self._environment)
                earlier = self._run.read_terms()
                if not is_successor or await succeed(successor, resolved):
                    await self._serve(self._beside(earlier, resolved))
            nursery.cancel_scope.cancel()
        _LOG.info("stopped")

    def _beside(self, earlier: Terms | None, resolved: Resolved) -> Resolved:
        """Keep the data readable for an older release whose clients remain, because the reload may yet be aborted."""
        if earlier is None or series(earlier.version) >= series(trimaran.__version__):
            return resolved
        if earlier.digest not in self._run.observe_locks().clients:
            return resolved
        _LOG.info("keeping the cluster version, because clients of %s remain", earlier.version)
        return resolved._replace(config=replace(resolved.config, keeps_version=True))

    async def _serve(self, resolved: Resolved) -> None:
        run, values, terms = self._run, resolved.values, self._run.read_terms() or self._terms
        log = NoticeLog(node_logger(values), run, values["name"], LOG_LEVELS[values["log_level"]])
        hide_client_keys(resolved.config)
        record_ports(run, resolved.config)
        run.clear_waived()
        is_clustered = False
        if self._role is Role.HOST_FOR_COMMANDS:
            self._guest_lock = await wait_for_lock(run, run.guest_lock)  # until the process exits
        elif series(terms.version) < series(trimaran.__version__):  # this release was installed under a running program
            resolved = resolved._replace(config=replace(resolved.config, keeps_version=True))
        elif is_clustered := may_have_peers(resolved.config, Plugins()):
            was_member = has_other_members(resolved.config)
            self._watcher.is_member = lambda: was_member
        serving = trio.CancelScope()
        launcher = Launcher(
            serving.cancel,
            swaps=True,
            is_handing_over=self._is_handing_over,
            on_long_stop=self._on_long_stop,
            on_upload=BackupFailures(run, self._environment).note_upload,
        )

        def open_node(config: NodeConfig) -> AbstractAsyncContextManager[Node]:
            return run_node(None, log, lambda: resolved._replace(config=config), launcher)

        async with open_with_cache(open_node, resolved.config, run.data_dir / HOST_CACHE, log) as node:
            self._until_stop = serving
            self._watcher.is_member = lambda: is_clustered and not is_alone(node)
            gc.freeze()
            write_failure(self.lock, "")
            with suppress(OSError):  # on failure, no protection is waived
                run.waive(terms, optional_observers(node))
            shared = sharing(node, run, self.lock, is_programs_own=True, on_departure=lambda: launcher.upload_now())
            async with shared as frontend:
                frontend.on_program_disconnect, self._pause_s_max = self._disconnected.set, IDLE_POLL_S
                _LOG.info("ready version=%s", trimaran.__version__)
                _report(None)
                with self._until_stop:
                    await wait_for_rollback(run, node, terms)
                await finish_downgrade(node)
                await drain_all(node.frontends)

    def _is_handing_over(self) -> bool:
        facts = self._run.observe_locks()
        return bool(facts.clients) or facts.has_next

    def _on_long_stop(self) -> None:
        self._is_saving = True
        try:
            while (lock := self._run.try_lock(self._run.saving_lock)) is None:  # a client's probe holds it for a moment
                time.sleep(_PAUSE_S_MIN)
            self._saving_lock = lock
        except (OSError, StartupError) as error:
            _LOG.warning("the last client may not wait for the backup: %s", error)

    async def _stop_on_signal(self) -> None:
        with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
            async for number in signals:
                _LOG.info("stopping signal=%s", signal.Signals(number).name)
                self._until_stop.cancel()

    def watch(self) -> None:
        """Stop the host once it is no longer needed. This has its own thread, because a plugin or the disk may block the node."""
        pause_s = POLL_S
        while True:
            self._rotate_log()
            try:
                if (step := self._watcher.turn(self._role, is_pausing=True)) is not Step.WAIT:
                    break
            except (OSError, StartupError) as error:
                _LOG.warning("clients_unknown reason=%s", error)
                time.sleep(RETRY_S)
            pause_s = self._pause(pause_s)
        _LOG.info("stopping: %s", "it is no longer needed" if step is Step.EXIT else "its lock was replaced or removed")
        os.kill(os.getpid(), signal.SIGTERM)
        time.sleep(_STOP_S)
        time.sleep(extra_s := LONG_STOP_S if self._is_saving else 0.0)
        _LOG.error("the node has not stopped within %g s", _STOP_S + extra_s)
        os._exit(1)

    def _pause(self, pause_s: float) -> float:
        """Wait, and return the next pause: shorter without clients, as a program ends such a host without connecting."""
        if not self._disconnected.wait(pause_s):
            return min(2 * pause_s, self._pause_s_max if self._watcher.facts.clients else POLL_S)
        time.sleep(_PAUSE_S_MIN)  # limits the rate of checks
        self._disconnected.clear()
        return _PAUSE_S_MIN

    def _rotate_log(self) -> None:
        with suppress(OSError):  # the log continues in the same file
            if os.fstat(2).st_size > _LOG_BYTES_MAX:
                with suppress(FileNotFoundError):
                    self._run.log.rename(f"{self._run.log}.1")
                with self._run.open(self._run.log, os.O_APPEND) as log:
                    os.dup2(log.fileno(), 1)
                    os.dup2(log.fileno(), 2)

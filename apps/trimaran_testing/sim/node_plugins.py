"""The plugins and the logger through which a simulated node reaches its host. links.py has the transport."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, BinaryIO, Final

from trimaran.file_status import exists
from trimaran.hooks.frontend import FrontendOptions, FrontendPlugin, Served
from trimaran.hooks.storage import LogStore, StateStore, StorageOptions, StoragePlugin
from trimaran.hooks.wrapper import Wrapper
from trimaran_server.node import Node
from trimaran_testing.sim.guard import GuardedLog, GuardedState
from trimaran_testing.sim.programs.frontend import open_real_frontend
from trimaran_testing.sim.storage_faults import FaultyLog, FaultyState

if TYPE_CHECKING:
    from trimaran_testing.sim.host import Host


#: Stands for the state's files in the data directory, where a repair looks for them.
_STATE_FILE: Final = "simulated-state"


def storage_plugin(host: Host) -> StoragePlugin:
    """For one life. The kernel may open each store several times."""
    guard, faults = host.guard, host.storage_faults

    def open_log(_options: StorageOptions) -> LogStore:
        guard.passing("open")
        faults.check("open_log")
        return FaultyLog(host.disk.open_log(), faults)

    def open_state(options: StorageOptions) -> StateStore:
        guard.passing("open")
        host.store = None
        if not exists(options.data_dir / _STATE_FILE):
            host.discard_state()
            (options.data_dir / _STATE_FILE).touch()
        faults.check_state("open_state")
        host.store = host.disk.open_state()
        return FaultyState(host.store, faults)

    files = (_STATE_FILE,) if host.disk.has_state_files else ()
    return StoragePlugin("simulated", "the simulator's disk", open_log, open_state, state_files=files)


class GuardWrapper(Wrapper):
    """The wrapper that is closest to the kernel: it injects faults, and shows the observer what is written."""

    def __init__(self, host: Host) -> None:
        self._host = host

    def wrap_log(self, log: LogStore) -> LogStore:
        host = self._host
        return GuardedLog(log, host.guard, host.durable, partial(host.observe, host.world.observer.writes))

    def wrap_state(self, state: StateStore) -> StateStore:
        host, observer = self._host, self._host.world.observer
        saved, installed = partial(host.observe, observer.saved), partial(host.observe, observer.installed)
        host.state = GuardedState(state, host.guard, saved, installed)
        return host.state


class VolumeWrapper(Wrapper):
    """The wrapper that is closest to the disk: it keeps temporary files on the host's volume."""

    def __init__(self, host: Host) -> None:
        self._volume = host.volume

    def wrap_temporary_file(self, file: BinaryIO) -> BinaryIO:
        file.close()
        return self._volume.temporary_file()


class _Frontend:
    """The real frontend, for programs. From the time that it serves, other clients call the node directly (call.py)."""

    def __init__(self, host: Host, served: Served, options: FrontendOptions) -> None:
        assert isinstance(served, Node), "the simulator inspects the node"
        self.urls: Sequence[str] = options.urls
        self._host = host
        host.assembled(served)
        self._real = open_real_frontend(host, served)
        self.open_connections = self._real.open_connections

    async def serve(self) -> None:
        self._host.serving = True
        await self._real.serve()

    async def drain(self) -> None:
        await self._real.drain()

    def close(self) -> None:
        self._real.close()


def frontend_plugin(host: Host) -> FrontendPlugin:
    return FrontendPlugin("simulated", "the simulator's clients", partial(_Frontend, host))


class EventLogger:
    """Passes every log line to `logged`."""

    def __init__(self, logged: Callable[[str, dict[str, Any]], None]) -> None:
        self._logged = logged

    def info(self, event: str, **values: Any) -> None:
        self._logged(event, values)

    debug = warning = error = info

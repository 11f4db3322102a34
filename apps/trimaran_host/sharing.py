"""Serves a shared store's clients: listens in the data directory, and revokes the leases of clients that have died.

Both kinds of host use this: the background process, and `trimaran serve`.

Each client keeps a file locked, in which it lists its leases (shared/run_directory.py). If a worker is killed while it
holds a lock, the host finds its file unlocked and revokes those leases. The next waiter then gets the lock without
waiting for the TTL. The file is deleted last, so if the host dies in between, the next host finishes the job.
"""

from __future__ import annotations

import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final

import trio

from trimaran.api import messages as pb
from trimaran.api.call import Internal
from trimaran.api.errors import ApiError, LeaseNotFound, NotSupportedForLearner, PermissionDenied
from trimaran.failures import StartupError
from trimaran.file_status import exists
from trimaran.hooks.frontend import FrontendOptions
from trimaran.hooks.loader import Plugins, make_options
from trimaran.hooks.storage import StorageError
from trimaran.node import Node
from trimaran_client.embedded.task_calls import LocalUnaryCall
from trimaran_client.process.file_locks import LockFile
from trimaran_client.remote.endpoint import SOCKET_REQUEST
from trimaran_etcd.frontend import EtcdFrontend
from trimaran_etcd.listeners import BACKLOG, Listener
from trimaran_host.counters import Counters
from trimaran_host.shared.counters import SOCKET as COUNTERS_SOCKET
from trimaran_host.shared.run_directory import RunDirectory, leases_of
from trimaran_support.sockets import bind_file

POLL_S: Final = 0.05
#: The pause after a failure, which is logged each time.
RETRY_S: Final = 5.0
IDLE_POLL_S: Final = 0.25
#: The time limit for the last sweep, and for locks that clients hold only for a moment.
_PATIENCE_S: Final = 2.0


@asynccontextmanager
async def sharing(
    node: Node, run: RunDirectory, lock: LockFile, *, is_programs_own: bool, on_departure: Callable[[], None]
) -> AsyncIterator[EtcdFrontend]:
    """Serve the run directory's clients. `lock` is the held `host.lock`. Entering raises OSError or StartupError.

    If the node `is_programs_own`, it listens at once, and callers without credentials count as its embedding program.
    """
    frontend = next((each for each in node.frontends if isinstance(each, EtcdFrontend)), None) or _new_frontend(node)
    is_own_frontend = frontend not in node.frontends

    def listen() -> None:
        bound = bind_file(str(run.socket), BACKLOG)
        frontend.add_listener(Listener(str(run.data_dir), bound, is_for_program=is_programs_own))
        run.give_to_owner(run.socket)

    try:
        run.socket.unlink(missing_ok=True)
        if is_programs_own:
            with _socket_explained(run):
                listen()
        async with trio.open_nursery() as nursery:
            if is_own_frontend:
                node.frontends.append(frontend)
                nursery.start_soon(frontend.serve)
            nursery.start_soon(_repeat, node, partial(_listen_on_request, run, lock, listen))
            nursery.start_soon(_repeat, node, partial(_sweep_when_due, node, run, lock))
            if "tasks.backup" in node.config.plugin_options:
                nursery.start_soon(_repeat, node, partial(_notice_departures, run, set(), on_departure))
            if is_programs_own:
                nursery.start_soon(_repeat, node, Counters(node, run, lock).serve)
            yield frontend
            nursery.cancel_scope.cancel()
        with trio.move_on_after(_PATIENCE_S):
            await _attempt(node, partial(_sweep, node, run, lock))
    finally:
        if is_own_frontend and frontend in node.frontends:
            node.frontends.remove(frontend)
        for path in (run.socket, run.path / COUNTERS_SOCKET, run.data_dir / SOCKET_REQUEST):
            with suppress(OSError):  # the next host removes it
                if lock.is_in_place():
                    path.unlink()


@contextmanager
def _socket_explained(run: RunDirectory) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise StorageError(
            f"a shared store needs a Unix socket in {run.path}, but none can be created there ({error}). If the mount "
            "cannot hold one, as some shared folders of Docker, VirtualBox and WSL cannot, use a local disk or a named "
            "volume; or use open_node_blocking, which needs no socket"
        ) from error


def _new_frontend(node: Node) -> EtcdFrontend:
    plugin = Plugins().frontend("etcd")
    options = make_options(plugin, node.config.plugin_options.get("frontend.etcd", {}))
    frontend = plugin.open(node, FrontendOptions([], node.config.client_tls, options))
    assert isinstance(frontend, EtcdFrontend)
    return frontend


async def _repeat(node: Node, duty: Callable[[], Awaitable[None]]) -> None:
    while True:
        has_succeeded = await _attempt(node, duty)
        await trio.sleep(IDLE_POLL_S if has_succeeded else RETRY_S)


async def _attempt(node: Node, duty: Callable[[], Awaitable[None]]) -> bool:
    try:
        await duty()
    except (OSError, ApiError) as error:
        node.log.warning("sharing_failed", reason=str(error))
        return False
    return True


async def poll_until(condition: Callable[[], object], pause_s: float = IDLE_POLL_S) -> None:
    """Wait for the condition, on a thread because the disk may hang. Pausing in the loop would cost more than the checks."""

    def poll() -> None:
        while not condition():
            time.sleep(pause_s)
            trio.from_thread.check_cancelled()

    await trio.to_thread.run_sync(poll, abandon_on_cancel=True)


async def _listen_on_request(run: RunDirectory, lock: LockFile, listen: Callable[[], None]) -> None:
    def take_request() -> bool:
        if not (exists(request := run.data_dir / SOCKET_REQUEST) and lock.is_in_place()):
            return False
        request.unlink()
        return not exists(run.socket)

    await poll_until(take_request)
    listen()


async def _notice_departures(run: RunDirectory, known: set[Path], on_departure: Callable[[], None]) -> None:
    """Report when a client leaves. That may be the last warning: a container's host dies with its main process."""

    def has_departed() -> bool:
        known.update(present := run.client_files())
        known.difference_update(departed := known.difference(present))
        return bool(departed)

    await poll_until(has_departed)
    on_departure()


async def _sweep_when_due(node: Node, run: RunDirectory, lock: LockFile) -> None:
    await poll_until(run.dead_clients)
    await _sweep(node, run, lock)


async def _sweep(node: Node, run: RunDirectory, lock: LockFile) -> None:
    """Revoke dead clients' leases, and only then delete their files, so that the next host can finish the job."""

    def find_dead() -> dict[Path, list[int]]:
        return {path: leases_of(path) for path in run.dead_clients()} if lock.is_in_place() else {}

    dead = await trio.to_thread.run_sync(find_dead, abandon_on_cancel=True)
    if any(dead.values()):
        await trio.sleep(POLL_S)  # so that the frontend first reads what is left on their connections
    for path, leases in dead.items():
        for lease_id in leases:
            await _revoke(node, lease_id)
        await trio.Path(path).unlink(missing_ok=True)


class _MembersCall(LocalUnaryCall, Internal):
    """A call that the member makes itself. Like an expiry, it is not subject to a policy."""

    __slots__ = ()


async def _revoke(node: Node, lease_id: int) -> None:
    """Revoke a dead client's lease, without importing the client package. A learner serves only its program's calls."""
    call = (LocalUnaryCall if node.status().is_learner else _MembersCall)("/etcdserverpb.Lease/LeaseRevoke")
    node.methods[call.path].start(call, pb.LeaseRevokeRequest(ID=lease_id).SerializeToString())
    try:
        with suppress(LeaseNotFound):
            await call.response()
            node.log.info("dead_client_released", lease=f"{lease_id:x}")
    except (PermissionDenied, NotSupportedForLearner) as error:
        node.log.warning("dead_client_not_released", reason=f"{error}: lease {lease_id:x} lasts until its TTL")


@contextmanager
def patience(lock: Path) -> Iterator[None]:
    """Limits the wait for a lock that other processes hold only for a moment."""
    with trio.move_on_after(_PATIENCE_S):
        yield
        return
    raise StartupError(f"another process holds {lock}")


async def wait_for_lock(run: RunDirectory, path: Path) -> LockFile:
    with patience(path):
        while (lock := run.try_lock(path)) is None:  # noqa: ASYNC110  # a wait for flock cannot be cancelled
            await trio.sleep(POLL_S)
    return lock

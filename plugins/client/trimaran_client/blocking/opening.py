"""A blocking client of a remote cluster.

For an embedded node, see trimaran_client.embedded.blocking.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import partial, wraps
from types import TracebackType
from typing import ParamSpec, Self, cast

from trimaran_client.blocking.acquiring import give_up_acquisitions
from trimaran_client.blocking.adapters import run_on_thread
from trimaran_client.blocking.binding import Binding
from trimaran_client.blocking.client import BlockingClient
from trimaran_client.blocking.waiting import call_in
from trimaran_client.client import Client
from trimaran_client.portal import Portal
from trimaran_client.remote.connecting import RemoteClient, connect

P = ParamSpec("P")


class OpenClient(BlockingClient):
    """A client that is open from creation until its `with` block exits, `close()` is called or the program exits."""

    def close(self) -> None:
        """Revokes the leases that it holds. Threads blocked in a call raise ClientClosed."""
        portal = self.binding.latest().portal
        portal.check_may_wait()
        give_up_acquisitions(portal)
        portal.close_and_wait()
        if not portal.is_forked:
            portal.closed.result()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


class BlockingRemoteClient(OpenClient):
    """A client of the cluster at the given endpoints."""

    def __init__(self, portal: Portal[RemoteClient], inner: RemoteClient) -> None:
        super().__init__(portal, inner)

    @property
    def _remote(self) -> RemoteClient:
        return cast(RemoteClient, self.inner)

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The URLs that calls are sent to, round-robin."""
        return self._remote.endpoints

    @property
    def passed_over(self) -> Mapping[str, str]:
        """Endpoints that are currently skipped, as {URL: reason}."""
        return self._remote.passed_over

    def set_endpoints(self, endpoints: str | Iterable[str]) -> None:
        """Same as RemoteClient.set_endpoints."""
        run_on_thread(self.portal, partial(self._remote.set_endpoints, endpoints))

    def sync(self) -> tuple[str, ...]:
        """Same as RemoteClient.sync: from now on, use the cluster's current voting members as endpoints."""
        return call_in(self.portal, self._remote.sync)


def open_in_thread(opening: connect) -> BlockingRemoteClient:
    return BlockingRemoteClient.of(_bind(opening))


def _bind(opening: connect) -> Binding[Client]:
    portal: Portal[RemoteClient] = Portal(lambda: opening, "client")
    return Binding(portal, portal.open(), lambda: _bind(opening.for_child()))


def _connecting(opening: Callable[P, connect]) -> Callable[P, BlockingRemoteClient]:
    @wraps(opening, assigned=("__doc__",), updated=())
    def connect_blocking(*args: P.args, **kwargs: P.kwargs) -> BlockingRemoteClient:
        return open_in_thread(opening(*args, **kwargs))

    return connect_blocking


#: `trimaran.connect` for threads, with the same arguments: `with trimaran.connect_blocking(...) as client:`.
#: Without `with`, the client is open until `client.close()`.
connect_blocking = _connecting(connect)

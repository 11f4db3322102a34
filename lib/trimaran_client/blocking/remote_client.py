"""A blocking client of a remote cluster.

For an embedded node, see trimaran_host.embedded.blocking.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import partial, wraps
from typing import ParamSpec, cast

from trimaran_client.blocking.adapters import adapted, run_on_thread
from trimaran_client.blocking.binding import Binding
from trimaran_client.blocking.client import OpenClient
from trimaran_client.blocking.direct import OwnSocket
from trimaran_client.blocking.pool import Pool
from trimaran_client.blocking.waiting import call_in
from trimaran_client.client import Client
from trimaran_client.remote.backend import RemoteBackend
from trimaran_client.remote.connecting import RemoteClient, connect
from trimaran_client.remote.endpoint import parse_endpoint
from trimaran_client.threads.portal import Portal

P = ParamSpec("P")


class BlockingRemoteClient(OpenClient):
    """A store that `open_store_blocking` or `connect_blocking` has opened.

    Keys are text or bytes, and values are bytes. Every duration can be a number of seconds or a `timedelta`. Any call can raise
    an error from `trimaran.errors`, such as DeadlineExceeded after the store's timeout. If its `retry_safe` is false, a write
    may have been applied.
    """

    @property
    def _remote(self) -> RemoteClient:
        return cast(RemoteClient, self._inner)

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The URLs that calls are sent to, round-robin."""
        return self._remote.endpoints

    @property
    def passed_over(self) -> Mapping[str, str]:
        """Endpoints that are currently skipped, as {URL: reason}."""
        return self._remote.passed_over

    def set_endpoints(self, endpoints: str | Iterable[str]) -> None:
        """Use these endpoints from now on. Raises RuntimeError for a shared store."""
        run_on_thread(self._portal, partial(self._remote.set_endpoints, endpoints))

    def sync(self) -> tuple[str, ...]:
        """Use the cluster's current voting members as endpoints from now on. Raises RuntimeError for a shared store."""
        return call_in(self._portal, self._remote.sync)


def open_in_thread(opening: connect) -> BlockingRemoteClient:
    return adapted(BlockingRemoteClient, _bind(opening))


def _bind(opening: connect) -> Binding[Client]:
    portal: Portal[RemoteClient] = Portal(lambda: opening, "client")
    client = portal.open()
    pool = Pool()
    backend = cast(RemoteBackend, client.backend)
    portal.post(partial(pool.follow, backend.caller.balancer))
    portal.closed.on_done(pool.close)
    here = None
    if any(parse_endpoint(url).path for url in client.endpoints):  # a Unix socket
        here = Client(backend.by(OwnSocket(portal, backend.caller, pool)))
    return Binding(portal, client, lambda: _bind(opening.for_child()), here)


def _connecting(opening: Callable[P, connect]) -> Callable[P, BlockingRemoteClient]:
    @wraps(opening, assigned=("__doc__",), updated=())
    def connect_blocking(*args: P.args, **kwargs: P.kwargs) -> BlockingRemoteClient:
        return open_in_thread(opening(*args, **kwargs))

    return connect_blocking


connect_blocking = _connecting(connect)

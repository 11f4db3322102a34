"""An embedded node for plain threads: `open_node`, opened in its own thread."""

from __future__ import annotations

import threading
from collections.abc import Callable, Coroutine
from datetime import timedelta
from functools import partial
from typing import Any, NoReturn, TypeVar, Unpack

from trimaran.api.errors import ApiError
from trimaran.clock import monotonic
from trimaran.hooks.loader import Plugins
from trimaran.hooks.log import Logger
from trimaran_client.blocking.client import OpenClient
from trimaran_client.blocking.routes import OnCallingThread
from trimaran_client.blocking.waiting import call_in
from trimaran_client.calls.backend import CallOptions
from trimaran_client.client import Client
from trimaran_client.data.durations import seconds
from trimaran_client.data.requests import WatchFrom
from trimaran_client.data.values import KeyValue, LeaseGrant
from trimaran_client.embedded.backend import EmbeddedBackend
from trimaran_client.embedded.deadlines import bounded
from trimaran_client.embedded.posted import PostedBackend, PostedCalls
from trimaran_client.keys.expiring_rpc import (
    ExpiringPut,
    ExpiringResult,
    send_expiring_without_loop,
)
from trimaran_client.threads.portal import Portal
from trimaran_host.embedded.threaded import open_for_threads
from trimaran_host.embedded.trio_node import EmbeddedNode, NodeSettings, open_node

T = TypeVar("T")


class ThreadBackend(PostedBackend, OnCallingThread):
    """Makes unary calls to the node from another thread. It blocks, so its coroutines never wait for a loop."""

    def __init__(
        self, portal: Portal[Any], inner: EmbeddedBackend, posted: PostedCalls, timeout_s: float | None = None
    ) -> None:
        super().__init__(inner, posted, bounded(inner, CallOptions(timeout_s), inner.calls))
        self._portal = portal
        self._timeout_s = timeout_s

    def using(self, options: CallOptions) -> ThreadBackend:
        return ThreadBackend(self._portal, self._inner.with_options(options), self._posted, options.timeout_s)

    def until(self, ends_at: float) -> ThreadBackend:
        return ThreadBackend(self._portal, self._inner, self._posted, max(ends_at - monotonic(), 0.0))

    async def in_task(self, call: Callable[..., Coroutine[Any, Any, T]], *args: Any, **kwargs: Any) -> T:
        return call_in(self._portal, call, *args, **kwargs)

    async def get(self, key: bytes) -> KeyValue | None:
        self._portal.check_may_wait()  # also for a direct read, or the mistake would show only now and then
        return await super().get(key)

    async def put_expiring(self, request: ExpiringPut) -> ExpiringResult:
        return await send_expiring_without_loop(self.round_trip, request)

    async def round_trip(self, path: str, request: bytes) -> bytes:
        self._portal.check_may_wait()
        patience_s = -1.0 if self._timeout_s is None else min(self._timeout_s, threading.TIMEOUT_MAX)
        done = threading.Lock()
        done.acquire()
        call = self.start(path, request, done.release)
        try:
            if not done.acquire(timeout=patience_s):
                raise self.recorded(self._inner.calls.timed_out())
        except BaseException:
            self._posted.cancel(call)
            raise
        if isinstance(call.error, ApiError):
            self.recorded(call.error)
        return call.result()

    async def stream(self, *call: object, **options: object) -> NoReturn:
        raise AssertionError(f"{call} {options} must run in the node's thread")

    async def watch(self, request: WatchFrom) -> NoReturn:
        raise AssertionError(f"{request} must run in the node's thread")

    async def lease_hold(self, grant: LeaseGrant) -> NoReturn:
        raise AssertionError(f"{grant} must run in the node's thread")


class BlockingNode(OpenClient):
    """A client of its own node. `client_urls` are the URLs for other processes; empty without listeners."""

    def __init__(self, portal: Portal[EmbeddedNode], inner: EmbeddedNode) -> None:
        backend = inner.backend
        assert isinstance(backend, EmbeddedBackend), "expected an embedded node"
        here = ThreadBackend(portal, backend, PostedCalls(portal, backend.calls))
        super().__init__(portal, inner, Client(here))
        self.client_urls = inner.client_urls


def open_node_blocking(
    *,
    plugins: Plugins | None = None,
    log: Logger | None = None,
    open_timeout_s: float | timedelta | None = None,
    **settings: Unpack[NodeSettings],
) -> BlockingNode:
    """Run a store inside this process, which is then its only user. To share one between processes, use `open_store_blocking`.

    >>> import trimaran
    >>> with trimaran.open_node_blocking(data_dir="data") as node:
    ...     node.increment("starts")
    1

    Any number of threads can use it, until its block exits or `node.close()` is called. With
    `storage="memory"`, it suits tests.

    Args:
        settings: the flags of `trimaran serve`, with underscores, such as `data_dir`, `storage` or
            `listen_client_urls`.
        plugins: a registry of plugins to use instead of the installed ones.
        log: a structlog logger. By default, it logs to the standard logger "trimaran".
        open_timeout_s: how long to wait until the node is ready, and for another process to release the
            directory. By default, there is no limit for the first, and no wait for the second.

    Raises TimeoutError after `open_timeout_s`, with nothing left open, or a StartupError, such as
    StorageLockedError if the directory is in use. If its storage fails, calls raise ClientClosed, and
    closing the node raises NodeError.
    """
    open_timeout_s = seconds(open_timeout_s)
    opening = partial(open_for_threads, partial(open_node, plugins=plugins, log=log), settings, open_timeout_s)
    portal = Portal(opening, settings.get("name") or "default")
    return BlockingNode(portal, portal.open(open_timeout_s))

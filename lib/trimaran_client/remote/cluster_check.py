"""Asks all endpoints for their cluster ID concurrently, to distinguish a mix of clusters from one restored cluster.

A member without a leader does not count: after a restore, one of the old cluster may still be running, and it accepts no
writes. Nor does an endpoint that fails to respond. But a known difference does not end because the client's own cluster is down.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress

import anyio

from trimaran.api.errors import ApiError
from trimaran_client.life.tasks import Starter, Tasks
from trimaran_client.process.log_relay import LOG
from trimaran_client.remote.balancer import Balancer
from trimaran_client.remote.channel import Channel
from trimaran_client.remote.failures import MixedClusters

_TIMEOUT_S = 2.0
_OWN_DOWN = (
    "; the cluster that this client used first is down: to use the other, restart the client or call set_endpoints"
)


class ClusterCheck:
    """Checks that all endpoints belong to one cluster.

    `ask` returns the cluster ID of one channel's member, or 0 for a proxy; it raises ApiError.
    """

    def __init__(self, balancer: Balancer, tasks: Starter, ask: Callable[[Channel], Awaitable[int]]) -> None:
        #: Whether a call must `run` the check before it is sent.
        self.is_due = False
        #: The ID of the cluster that the client has used so far; 0 for none.
        self.own_id: Callable[[], int] = lambda: 0
        self._balancer = balancer
        self._tasks = tasks
        self._ask = ask
        self._status_id = 0
        self._ids: dict[str, int] = {}
        #: While the endpoints differ: those of the client's own cluster, even after a restore has changed its ID.
        self._own_urls: set[str] = set()
        self._is_own_down = False
        #: Set when the running probe ends. Concurrent calls share it.
        self._probed: anyio.Event | None = None

    def note_status(self, cluster_id: int) -> None:
        if cluster_id:
            self.is_due |= self._status_id not in (0, cluster_id)
            self._status_id = cluster_id

    async def run(self, *, was_written: bool = False) -> None:
        """Probe the endpoints, and raise MixedClusters if they belong to different clusters."""
        if len(self._balancer.endpoints) < 2:
            self.is_due, self._ids = False, {}
            return
        if self._probed is None:
            self._probed = anyio.Event()
            self._tasks.start_soon(self._probe, self._probed)
        await self._probed.wait()
        if text := self._difference():
            error = MixedClusters(text + "; this write went to one of them" * was_written)
            error.retry_safe = not was_written
            raise error

    def _difference(self) -> str:
        ids = {url: self._ids[url] for url in self._balancer.endpoints if self._ids.get(url)}
        found = ", ".join(f"{url} has the cluster ID {each:x}" for url, each in ids.items())
        return f"{MixedClusters.text}: {found}{_OWN_DOWN * self._is_own_down}" if len(set(ids.values())) > 1 else ""

    async def _probe(self, probed: anyio.Event) -> None:
        ids: dict[str, int] = {}

        async def ask(url: str, channel: Channel) -> None:
            with anyio.move_on_after(_TIMEOUT_S), suppress(ApiError):
                ids[url] = await self._ask(channel)

        try:
            async with Tasks() as asking:
                for url in self._balancer.endpoints:
                    if (sub := self._balancer.find(url)) and sub.channel.connected:
                        asking.start_soon(ask, url, sub.channel)
                await asking.wait()
            earlier, own_id = self._difference(), self.own_id()
            known = self._own_urls | {url for url, each in self._ids.items() if each == own_id != 0}
            own_urls = self._own_urls = known.intersection(self._balancer.endpoints if earlier else ())
            self._is_own_down = bool(own_urls) and own_urls.isdisjoint(ids) and own_id not in ids.values()
            self._ids = self._ids | ids if self._is_own_down else ids
            text = self._difference()
            self.is_due = bool(text)
            if text and not earlier:  # recipes wait out the error without reporting it
                LOG.error("%s", text)
        finally:
            self._probed = None
            probed.set()

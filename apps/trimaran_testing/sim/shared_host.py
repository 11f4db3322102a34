"""A machine whose node uses the run's shared log. Each life is a new member, with its state in memory or in a state cache."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Any, Final

from trimaran.file_status import exists
from trimaran.hooks.order import OrderPlugin
from trimaran.runtime.base.worker import Arrivals, Worker
from trimaran_server.node import Node
from trimaran_server.shared_log.cache import BUCKET
from trimaran_server.shared_log.core import SharedOrder, SnapshotPace
from trimaran_testing.sim.host import Host
from trimaran_testing.sim.shared_log import LogCalls

#: The workers that call the log.
_CALLERS: Final = ("append", "read", "wait", "load")
#: The share of starts before which the state cache is deleted.
_DELETED: Final = 0.15


class SharedHost(Host):
    def _settings(self) -> dict[str, Any]:
        order = OrderPlugin("simulated", "the simulator's log", open_shared_log=lambda _: self.world.shared_log)
        settings = {"is_embedded": self.world.weather.is_embedded, **super()._settings(), "order": order}
        if self.world.plan.features.state_cache:
            settings["state_cache_dir"] = self._cache_dir
        return settings

    @property
    def _cache_dir(self) -> Path:
        return self.folder / "cache"

    def discard_state(self) -> None:
        """Discard the cache. The next has a new directory, and is filled from the log, perhaps without a snapshot."""
        super().discard_state()
        self.world.damage.state_replaced(self)

    def start(self) -> None:
        if exists(self._cache_dir) and self.random.random() < _DELETED:
            shutil.rmtree(self._cache_dir)
        super().start()

    def content(self) -> dict[str, list[Any]]:
        return {name: rows for name, rows in super().content().items() if name != BUCKET}

    def worker(self, purpose: str, arrivals: Arrivals) -> Worker:
        return LogCalls(self, purpose, arrivals) if purpose in _CALLERS else super().worker(purpose, arrivals)

    def assembled(self, node: Node) -> None:
        """Lowers two thresholds that a run's few small writes would never reach."""
        order = node.member.order
        assert isinstance(order, SharedOrder)
        order.pace = SnapshotPace(self.random.choice((300, 3_000, 30_000)), 0.0)
        order.appender.gather_threshold = self.random.choice((1, 2, 16))
        super().assembled(node)

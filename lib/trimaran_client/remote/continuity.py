"""Notices from the headers of responses that the store behind the endpoints was restored or replaced.

Pure. There are two signs: another cluster ID, and a linearizable response with a lower revision than one that was seen
before its request was sent. A lagging member shows neither sign. Nor does a store that keeps its ID and has already
reached the old revision.
"""

from __future__ import annotations

from collections.abc import Callable

from trimaran.api import messages as pb
from trimaran_client.values import StoreReplaced


class Continuity:
    """Detects a replaced store. `generation` counts replacements; `revision` is the highest seen since the last."""

    def __init__(self, on_replaced: Callable[[StoreReplaced], None]) -> None:
        self.generation = self.revision = self.cluster_id = 0
        self._on_replaced = on_replaced

    def is_foreign(self, header: pb.ResponseHeader) -> bool:
        return header.cluster_id != self.cluster_id and bool(header.cluster_id and self.cluster_id)

    def note(self, header: pb.ResponseHeader, bound: int = 0) -> None:
        """Record a response's header. For a linearizable request, `bound` is `revision` from before it was sent."""
        if not header.cluster_id:  # etcd's grpc-proxy makes up some headers
            return
        # If `revision` is below the bound, a concurrent request has reported this replacement.
        if self.cluster_id not in (0, header.cluster_id) or header.revision < bound <= self.revision:
            self.generation, self.revision = self.generation + 1, 0
            self._on_replaced(StoreReplaced(header.revision))
        self.cluster_id, self.revision = header.cluster_id, max(self.revision, header.revision)

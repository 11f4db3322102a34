"""Notices from the headers of responses that the store behind the endpoints was restored or replaced.

Pure. There are two signs: another cluster ID, and a linearizable response with a lower revision than one that was seen
before its request was sent. A lagging member shows neither sign. Nor does a store that keeps its ID and has already
reached the old revision.
"""

from __future__ import annotations

from collections.abc import Callable

from trimaran.api import messages as pb
from trimaran_client.data.values import StoreReplaced


class Seen:
    """What a client has seen of one generation of the store. Any thread may use it.

    A call takes it before sending, so that a late response from a replaced store does not count for the next one.
    """

    __slots__ = ("cluster_id", "generation", "revision")

    def __init__(self, generation: int) -> None:
        #: How often the store was replaced before.
        self.generation = generation
        self.cluster_id = 0
        self.revision = 0

    def continues(self, header: pb.ResponseHeader, bound: int) -> bool:
        """Record a header, unless it shows either sign. For a linearizable request, `bound` is `revision` from before it."""
        cluster_id = header.cluster_id
        revision = header.revision
        if not cluster_id:  # etcd's grpc-proxy makes up some headers
            return True
        if self.cluster_id not in (0, cluster_id) or revision < bound:
            return False
        self.cluster_id = cluster_id
        if revision > self.revision:  # another thread may run during a call of `max`
            self.revision = revision
        return True


class Continuity:
    """Detects a replaced store, in the client's event loop."""

    def __init__(self, on_replaced: Callable[[StoreReplaced], None]) -> None:
        self.seen = Seen(0)
        self._on_replaced = on_replaced

    def is_foreign(self, header: pb.ResponseHeader) -> bool:
        own_id = self.seen.cluster_id
        return header.cluster_id != own_id and bool(header.cluster_id and own_id)

    def note(self, header: pb.ResponseHeader, bound: int = 0) -> None:
        """Record any header. `bound` is as for `Seen.continues`."""
        if bound > self.seen.revision:  # a concurrent request has reported this replacement
            bound = 0
        if not self.seen.continues(header, bound):
            seen = Seen(self.seen.generation + 1)
            seen.continues(header, 0)  # before other threads can see it
            self.seen = seen
            self._on_replaced(StoreReplaced(header.revision))

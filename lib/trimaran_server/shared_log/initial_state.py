"""The state of a new log: it contains only the cluster ID."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from trimaran.mvcc.revision import Revision
from trimaran.state import meta
from trimaran.state.machine import Machine


class FirstState:
    """A source for `dump`. `meta` is the content of its only bucket."""

    def __init__(self, cluster_id: int) -> None:
        machine = Machine(_Nothing())
        machine.bootstrap((), cluster_id)
        machine.version.begin_at_own(machine.store.batch)
        pairs = machine.take_batch().pairs[meta.BUCKET]
        self.meta: Mapping[bytes, bytes] = {key: value for key, value in pairs.items() if value is not None}

    def buckets(self) -> Sequence[str]:
        return (meta.BUCKET,)

    def scan(self, _bucket: str) -> Iterator[tuple[bytes, bytes]]:
        return iter(sorted(self.meta.items()))

    def revisions(self) -> Iterator[Revision]:
        return iter(())


class _Nothing:
    """The view of an empty state store."""

    def get(self, _bucket: str, _key: bytes) -> None: ...
    def scan(self, _bucket: str) -> Sequence[tuple[bytes, bytes]]:
        return ()

    def revision(self, _main: int, _sub: int) -> None: ...
    def revisions(self, _start: tuple[int, int], _limit: int) -> list[Revision]:
        return []

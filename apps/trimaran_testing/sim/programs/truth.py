"""What the store held at each revision."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from itertools import groupby

from trimaran.api import messages as pb
from trimaran.mvcc.revision import Revision

#: By key, its newest record.
Contents = Mapping[bytes, Revision]


def value_of(record: Revision) -> bytes:
    return pb.KeyValue.FromString(record.wire).value


def values_of(contents: Contents) -> dict[bytes, bytes]:
    return {key: value_of(record) for key, record in contents.items()}


def is_slice(part: list[bytes], whole: list[bytes]) -> bool:
    return any(part == whole[at : at + len(part)] for at in range(len(whole) + 1))


class Truth:
    def __init__(self, records: Iterable[Revision]) -> None:
        self._records = sorted(records, key=lambda record: record.position)
        self.revision = self._records[-1].main if self._records else 1

    def changes(self, prefix: bytes) -> list[Revision]:
        return [record for record in self._records if record.key.startswith(prefix)]

    def states(self, prefix: bytes, first: int, last: int) -> Iterator[Contents]:
        """The prefix at revision `first`, and after each change up to `last`. Each is valid until the next."""
        contents: dict[bytes, Revision] = {}
        for revision, records in groupby(self.changes(prefix), lambda record: record.main):
            if revision > last:
                break
            if revision > first:
                yield contents
            for record in records:
                if record.tombstone:
                    del contents[record.key]
                else:
                    contents[record.key] = record
        yield contents

    def at(self, prefix: bytes, revision: int) -> Contents:
        return next(self.states(prefix, revision, revision))

    def final(self, prefix: bytes) -> Contents:
        return self.at(prefix, self.revision)

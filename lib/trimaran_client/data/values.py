"""Results of the client API, as immutable values with etcd's names. Users of the client see no protobuf messages.

Revisions are those of the whole store; keys and values are bytes.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from enum import Enum
from typing import NamedTuple, TypeAlias

from trimaran.api.errors import Compacted


class KeyValue(NamedTuple):
    """A key at some revision. `version` counts its puts since it was created; `lease` is 0 if it has none.

    In a delete event, only `key` and `mod_revision` are set.
    """

    # A NamedTuple, because each read creates one, and a frozen dataclass takes three times as long.

    key: bytes
    value: bytes = b""
    create_revision: int = 0
    mod_revision: int = 0
    version: int = 0
    lease: int = 0

    @property
    def name(self) -> str:
        """The key as text. Raises UnicodeDecodeError if it is not UTF-8."""
        return self.key.decode()


class PutResult(NamedTuple):
    """`prev_kv` is set only if it was requested and the key existed."""

    revision: int
    prev_kv: KeyValue | None = None


@dataclass(frozen=True, slots=True)
class RangePage:
    """A page of KeyValues, to iterate over. `count` counts all keys in the range; `more` is true if it is truncated.

    `revision` is the store's revision at the time of the response, even if an older one was read. A lock's fencing token is
    `token_base` plus the create revision of its key.
    """

    revision: int
    kvs: tuple[KeyValue, ...]
    count: int
    more: bool = False
    token_base: int = field(default=0, repr=False, compare=False)

    def __iter__(self) -> Iterator[KeyValue]:
        return iter(self.kvs)

    def __len__(self) -> int:
        return len(self.kvs)


@dataclass(frozen=True, slots=True)
class DeleteResult:
    """`prev_kvs` is set only if it was requested."""

    revision: int
    deleted: int
    prev_kvs: tuple[KeyValue, ...] = ()


@dataclass(frozen=True, slots=True)
class TxnResult:
    """`succeeded` tells which branch ran, `results` are its operations' results, in order. True if it succeeded.

    In a nested result, `revision` is 0, because the whole transaction has one revision. `token_base` is as in RangePage.
    """

    revision: int
    succeeded: bool
    results: tuple[OpResult, ...] = ()
    token_base: int = field(default=0, repr=False, compare=False)

    def __bool__(self) -> bool:
        return self.succeeded


OpResult: TypeAlias = PutResult | RangePage | DeleteResult | TxnResult


class EventKind(Enum):
    PUT = "put"
    DELETE = "delete"


@dataclass(frozen=True, slots=True)
class Event:
    """One change of one key. `prev_kv` is set only if it was requested, existed, and is not compacted."""

    kind: EventKind
    kv: KeyValue
    prev_kv: KeyValue | None = None

    @property
    def revision(self) -> int:
        return self.kv.mod_revision

    @property
    def is_create(self) -> bool:
        return self.kind is EventKind.PUT and self.kv.create_revision == self.kv.mod_revision


@dataclass(frozen=True, slots=True)
class WatchBatch:
    """All events up to `revision` that were not delivered before. A batch without events only reports progress."""

    revision: int
    events: tuple[Event, ...] = ()


class WatchCompacted(Compacted):
    """Events that the watch needs were compacted.

    Read the current state, then watch from that read's revision + 1. `compact_revision` is the oldest readable
    revision.
    """

    def __init__(self, compact_revision: int) -> None:
        self.compact_revision = compact_revision
        super().__init__()

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.compact_revision,)


class StoreReplaced(WatchCompacted):
    """The store has a new cluster ID, or its revision went back. Discard all earlier revisions, and read the keys again.

    `compact_revision` is a revision of the new store, or 0 if none is known.
    """

    text = "the store was restored or replaced, so earlier revisions are no longer valid: read the keys again"


@dataclass(frozen=True, slots=True)
class LeaseGrant:
    """`ttl_s` is the TTL that the server granted, which may be longer than requested."""

    id: int
    ttl_s: int


@dataclass(frozen=True, slots=True)
class LeaseInfo:
    """`ttl_s` is the remaining time, -1 for a lease that does not exist; `keys` is set only if it was requested."""

    id: int
    ttl_s: int
    granted_ttl_s: int
    keys: tuple[bytes, ...] = ()

    @property
    def exists(self) -> bool:
        return self.ttl_s >= 0

r"""Requests of the client API, as immutable values: operations of a transaction, and its comparisons.

`Put`, `Get`, `Delete` and `Txn` can be sent alone or as part of a transaction. A key is text (encoded as UTF-8) or
bytes. With `end` None the request is for one key; with b"\0", for all keys from `key` on; otherwise for the range [key,
end).
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from enum import Enum
from typing import Any, Literal, NamedTuple, TypeAlias

from trimaran.api.keyrange import END_OF_KEYS, KeyRange, prefix_range
from trimaran_client.data.values import KeyValue

#: The types of key that a caller may pass.
KeyLike: TypeAlias = str | bytes
SortBy: TypeAlias = Literal["key", "version", "create_revision", "mod_revision", "value"]
Order: TypeAlias = Literal["ascend", "descend"]


def encode_key(key: KeyLike) -> bytes:
    """Raises TypeError."""
    if isinstance(key, str):
        return key.encode()
    if isinstance(key, bytes):
        return key
    raise TypeError(f"a key must be text or bytes, not {type(key).__name__}")


def checked_lease(lease_id: Any) -> Any:
    """Raises TypeError for a lease or a session passed instead of its id."""
    for name in ("id", "lease_id"):
        if hasattr(lease_id, name):
            raise TypeError(f"expected a lease ID, got a {type(lease_id).__name__}: pass its .{name}")
    return lease_id


def prefix_bounds(prefix: KeyLike) -> KeyRange:
    """The range of all keys that start with `prefix`. An empty prefix means all keys."""
    return prefix_range(encode_key(prefix))


def range_bounds(start: KeyLike, end: KeyLike | None) -> KeyRange:
    """The range [start, end); with `end` None, all keys from `start` on. An empty `start` is the first possible key."""
    return KeyRange(encode_key(start) or b"\0", END_OF_KEYS if end is None else encode_key(end) or b"\0")


class Put(NamedTuple):
    """The operation that writes a key, for `store.txn` or `job.ack`.

    >>> store.txn(success=[trimaran.Put("a", b"1"), trimaran.Put("b", b"2")]).succeeded
    True

    `lease` and `prev_kv` are as for `store.put`. `keep_value` and `keep_lease` keep the current value
    or lease; the key must then exist.
    """

    # A NamedTuple, because one is created for each put, and a frozen dataclass takes five times as long.

    key: KeyLike
    value: bytes = b""
    lease: int = 0
    prev_kv: bool = False
    keep_value: bool = False
    keep_lease: bool = False


@dataclass(frozen=True, slots=True)
class Get:
    """The operation that reads a key, or the keys from `key` up to `end`, for `store.txn`.

    >>> _ = store.put("a", b"1")
    >>> [page] = store.txn(success=[trimaran.Get("a")]).results
    >>> page.kvs[0].value
    b'1'

    Most fields are arguments of `store.get_prefix`. Those that begin with `min_` and `max_` filter the
    keys; 0 means no filter.

    With `response_bytes_max`, a remote client discards a larger response unread, and raises an ApiError
    with the code RESOURCE_EXHAUSTED. It has no effect in a transaction or on an embedded node.
    """

    key: KeyLike
    end: KeyLike | None = None
    limit: int = 0
    revision: int = 0
    sort_by: SortBy = "key"
    order: Order = "ascend"
    serializable: bool = False
    keys_only: bool = False
    count_only: bool = False
    min_mod_revision: int = 0
    max_mod_revision: int = 0
    min_create_revision: int = 0
    max_create_revision: int = 0
    response_bytes_max: int = 0

    @classmethod
    def prefix(cls, prefix: KeyLike, *, limit: int = 0, keys_only: bool = False, count_only: bool = False) -> Get:
        start, end = prefix_bounds(prefix)
        return cls(start, end, limit=limit, keys_only=keys_only, count_only=count_only)


@dataclass(frozen=True, slots=True)
class Delete:
    """The operation that deletes a key, or the keys from `key` up to `end`, for `store.txn`.

    >>> store.txn(success=[trimaran.Delete("a"), trimaran.Delete.prefix("tmp/")]).succeeded
    True
    """

    key: KeyLike
    end: KeyLike | None = None
    prev_kv: bool = False

    @classmethod
    def prefix(cls, prefix: KeyLike, *, prev_kv: bool = False) -> Delete:
        start, end = prefix_bounds(prefix)
        return cls(start, end, prev_kv)


def no_operation(op: object) -> TypeError:
    """The error for a value that is not an operation."""
    return TypeError(f"{op!r} is not an operation: pass a Put, Get, Delete or Txn, or a list of them")


class Target(Enum):
    """Which field of a key is compared; the numbers are etcd's."""

    VERSION = 0
    CREATE = 1
    MOD = 2
    VALUE = 3
    LEASE = 4


class Relation(Enum):
    """The comparison operator; the numbers are etcd's."""

    EQUAL = 0
    GREATER = 1
    LESS = 2
    NOT_EQUAL = 3


@dataclass(frozen=True, slots=True)
class Compare:
    """A condition on a key, or on every key of a range. Created by expressions like `Key("k").version == 0`.

    For a key that does not exist, version, revisions and lease are 0, and every comparison of its value is false.
    """

    key: KeyLike
    end: KeyLike | None
    target: Target
    relation: Relation
    operand: int | bytes

    def __bool__(self) -> bool:
        raise TypeError("only the server can evaluate a comparison: pass it, or several, to txn(compare=[...])")


class Number:
    """A numeric field of a key, for comparisons."""

    __slots__ = ("_key", "_target")
    __hash__ = None  # type: ignore[assignment]  # equality makes a Compare, so it cannot be hashed

    def __init__(self, key: Key, target: Target) -> None:
        self._key = key
        self._target = target

    def _compare(self, relation: Relation, operand: int) -> Compare:
        return Compare(self._key.key, self._key.end, self._target, relation, operand)

    def __eq__(self, operand: int) -> Compare:  # type: ignore[override]
        return self._compare(Relation.EQUAL, operand)

    def __ne__(self, operand: int) -> Compare:  # type: ignore[override]
        return self._compare(Relation.NOT_EQUAL, operand)

    def __gt__(self, operand: int) -> Compare:
        return self._compare(Relation.GREATER, operand)

    def __lt__(self, operand: int) -> Compare:
        return self._compare(Relation.LESS, operand)


class Value:
    """The value of a key, for comparisons."""

    __slots__ = ("_key",)
    __hash__ = None  # type: ignore[assignment]

    def __init__(self, key: Key) -> None:
        self._key = key

    def _compare(self, relation: Relation, operand: bytes) -> Compare:
        return Compare(self._key.key, self._key.end, Target.VALUE, relation, operand)

    def __eq__(self, operand: bytes) -> Compare:  # type: ignore[override]
        return self._compare(Relation.EQUAL, operand)

    def __ne__(self, operand: bytes) -> Compare:  # type: ignore[override]
        return self._compare(Relation.NOT_EQUAL, operand)

    def __gt__(self, operand: bytes) -> Compare:
        return self._compare(Relation.GREATER, operand)

    def __lt__(self, operand: bytes) -> Compare:
        return self._compare(Relation.LESS, operand)


@dataclass(frozen=True, slots=True)
class Key:
    """A key in the conditions of `store.txn`.

    >>> from trimaran import Key
    >>> written = store.put("price", b"3")
    >>> store.txn(compare=[Key("price").mod_revision == written.revision, Key("sale").missing]).succeeded
    True

    Compare `value`, `version`, `create_revision`, `mod_revision` or `lease` with `==`, `!=`, `<` or
    `>`. `exists` and `missing` are conditions already. A condition on `Key.prefix("jobs/")` must hold
    for every key under that prefix.
    """

    key: KeyLike
    end: KeyLike | None = None

    @classmethod
    def prefix(cls, prefix: KeyLike) -> Key:
        return cls(*prefix_bounds(prefix))

    @property
    def version(self) -> Number:
        return Number(self, Target.VERSION)

    @property
    def create_revision(self) -> Number:
        return Number(self, Target.CREATE)

    @property
    def mod_revision(self) -> Number:
        return Number(self, Target.MOD)

    @property
    def lease(self) -> Number:
        return Number(self, Target.LEASE)

    @property
    def value(self) -> Value:
        return Value(self)

    @property
    def exists(self) -> Compare:
        return self.version > 0

    @property
    def missing(self) -> Compare:
        return self.version == 0


@dataclass(frozen=True, slots=True)
class Txn:
    """A transaction inside another. The fields are the arguments of `store.txn`.

    >>> from trimaran import Key, Put, Txn
    >>> default = Txn(compare=(Key("colour").missing,), success=(Put("colour", b"blue"),))
    >>> store.txn(success=[Put("size", b"9"), default]).results[1].succeeded
    True
    """

    compare: tuple[Compare, ...] = ()
    success: tuple[Op, ...] = ()
    failure: tuple[Op, ...] = ()


Op: TypeAlias = Put | Get | Delete | Txn


def creation(put: Put) -> Txn:
    """Run `put` if its key does not exist."""
    return Txn((Key(put.key).missing,), (put,))


def replacement(key: KeyLike, read: KeyValue | None, value: bytes) -> Txn:
    """Write `value` if the key has not changed since it was `read`. The key keeps its lease."""
    unchanged = Key(key).mod_revision == (0 if read is None else read.mod_revision)
    return Txn((unchanged,), (Put(key, value, keep_lease=read is not None),))


def reads_only(op: Op) -> bool:
    """Whether the operation only reads, in both branches of a transaction."""
    if isinstance(op, Txn):
        return all(reads_only(each) for each in (*op.success, *op.failure))
    return isinstance(op, Get)


def is_linearizable(op: Op) -> bool:
    """Whether the operation is certain to see the latest state. One such operation suffices for its whole transaction."""
    if isinstance(op, Txn):
        return any(map(is_linearizable, (*op.success, *op.failure)))
    return not (isinstance(op, Get) and (op.serializable or op.revision))


def fresh(get: Get) -> Get:
    """The same read, but its response has the store's current revision, also through a leasing client.

    That client serves no filtered read locally, and every key passes this filter.
    """
    return replace(get, serializable=False, min_mod_revision=get.min_mod_revision or 1)


@dataclass(frozen=True, slots=True)
class WatchFrom:
    """What to watch. `start_revision` 0 means from the next change on; to resume a watch, give the revision."""

    key: KeyLike
    end: KeyLike | None = None
    start_revision: int = 0
    prev_kv: bool = False
    progress_notify: bool = False
    puts: bool = True
    deletes: bool = True

"""The keys that a leasing client owns: their values, and when reads may be served from them.

Pure. Knows keys, requests and results, but no store, time or lease; leasing_kv.py queries it, leasing_session.py
reports losses.

Rules that keep an owned key's value correct:
- A key becomes owned by one acquisition, whose transaction reads the key and creates its leasing key. No write of this
  client and no loss of the leasing key may overlap with it.
- During a write of this client, its keys are not served locally.
- A write with an unknown outcome, or one that overlapped another, ends ownership of its keys. Their leasing keys
  are released. A later leasing key is newer than the condition of a write that may still take effect, so it fails.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from operator import eq, gt, lt, ne

from trimaran.api.keyrange import KeyRange
from trimaran_client.data.requests import Compare, Delete, Get, Op, Put, Relation, Target, Txn, encode_key
from trimaran_client.data.values import KeyValue, OpResult, RangePage, TxnResult

#: The field of a KeyValue for each number of a Target.
_FIELDS = ("version", "create_revision", "mod_revision", "value", "lease")
_RELATIONS = {Relation.EQUAL: eq, Relation.NOT_EQUAL: ne, Relation.GREATER: gt, Relation.LESS: lt}


@dataclass(slots=True)
class Owned:
    """`kv` is the key's current state; `leasing_revision` is the revision that created its leasing key."""

    kv: KeyValue | None
    leasing_revision: int


@dataclass(slots=True, eq=False)
class Acquisition:
    """A running acquisition of one key.

    `lost_at` is the revision of the last revocation or deletion of the leasing key.
    """

    key: bytes
    session: int
    invalid: bool = False
    lost_at: int = 0


@dataclass(slots=True, eq=False)
class Write:
    """A running write. `overlapped`: another write overlaps with it, so their order is not known."""

    spans: tuple[KeyRange, ...]
    overlapped: bool = False

    def covers(self, key: bytes) -> bool:
        return any(key in span for span in self.spans)


@dataclass
class OwnedKeys:
    """`revision` is the highest revision of any response; owned keys are up to date at least to it."""

    revision: int = 0
    session: int = 0
    _owned: dict[bytes, Owned] = field(default_factory=dict)
    #: The keys of `_owned` in order, so that a write visits only those in its range.
    _order: list[bytes] = field(default_factory=list)
    _acquiring: dict[bytes, Acquisition] = field(default_factory=dict)
    _writes: list[Write] = field(default_factory=list)

    def note(self, revision: int) -> None:
        self.revision = max(self.revision, revision)

    def begin_session(self, lease_id: int) -> None:
        """Forgets the revision, because the store may have been replaced since the last session."""
        self.session, self.revision = lease_id, 0

    def end_session(self) -> None:
        """Release all keys."""
        self.session = 0
        self._owned.clear()
        self._order.clear()

    # -- reads

    def find(self, key: bytes) -> Owned | None:
        """The key's state, if it is known to be current."""
        owned = self._owned.get(key)
        if owned is None or any(write.covers(key) for write in self._writes):
            return None
        return owned

    def leasing_revision(self, span: KeyRange) -> int:
        """The revision of the newest leasing key that this client owns in the span; 0 if none."""
        return max((self._owned[key].leasing_revision for key in self.within(span)), default=0)

    def within(self, span: KeyRange, prefix: bytes = b"") -> list[bytes]:
        """The owned keys that are in the span, once `prefix` is put before them."""
        first, end = (None if at is None else bisect_left(self._order, at, key=prefix.__add__) for at in span.bounds)
        return self._order[first:end]

    # -- acquiring

    def begin_acquire(self, key: bytes) -> Acquisition | None:
        """None if it would be useless, because an acquisition or a write of the key is running."""
        if key in self._owned or key in self._acquiring or any(write.covers(key) for write in self._writes):
            return None
        acquisition = self._acquiring[key] = Acquisition(key, self.session)
        return acquisition

    def end_acquire(self, acquisition: Acquisition, kv: KeyValue | None, revision: int) -> bool:
        """Whether the key is now owned. The acquisition has read `kv` at `revision`, which is 0 if it failed."""
        del self._acquiring[acquisition.key]
        if not revision or acquisition.invalid or acquisition.lost_at > revision or acquisition.session != self.session:
            return False
        self._owned[acquisition.key] = Owned(kv, revision)
        insort(self._order, acquisition.key)
        return True

    def lose(self, key: bytes, revision: int) -> None:
        """The leasing key was revoked or deleted at `revision`."""
        acquisition = self._acquiring.get(key)
        if acquisition is not None:
            acquisition.lost_at = max(acquisition.lost_at, revision)
        owned = self._owned.get(key)
        if owned is not None and owned.leasing_revision < revision:
            self.forget([key])

    # -- writes

    def begin_write(self, spans: tuple[KeyRange, ...]) -> Write:
        write = Write(spans)
        for other in self._writes:
            if any(mine.intersects(span) for mine in spans for span in other.spans):
                write.overlapped = other.overlapped = True
        for key, acquisition in self._acquiring.items():
            if write.covers(key):
                acquisition.invalid = True
        self._writes.append(write)
        return write

    def end_unchanged(self, write: Write) -> None:
        """The write was definitely not applied."""
        self._writes.remove(write)

    def end_unknown(self, write: Write) -> list[tuple[bytes, int]]:
        """The write may have been applied or may still be. Returns the keys to release, with leasing revisions."""
        self._writes.remove(write)
        return [each for span in write.spans for each in self.forget(self.within(span))]

    def end_done(self, write: Write, op: Op, result: OpResult, revision: int) -> list[tuple[bytes, int]]:
        """The write took effect at `revision`. Returns the same as `end_unknown`."""
        if write.overlapped:
            return self.end_unknown(write)
        self._writes.remove(write)
        given_up: list[tuple[bytes, int]] = []
        for each in _done(op, result):
            if isinstance(each, Delete):
                for key in self.within(span_of(each)):
                    self._owned[key].kv = None
            elif not self._put(each, revision):
                given_up += self.forget([encode_key(each.key)])
        return given_up

    def keep_only(self, span: KeyRange, leasing_keys: set[bytes]) -> None:
        """Release the keys of the span that are not in `leasing_keys`: this client no longer has their leasing keys."""
        self.forget([key for key in self.within(span) if key not in leasing_keys])

    def forget(self, keys: list[bytes]) -> list[tuple[bytes, int]]:
        """Stop owning these keys. Returns them with their leasing revisions."""
        for key in keys:
            del self._order[bisect_left(self._order, key)]
        return [(key, self._owned.pop(key).leasing_revision) for key in keys]

    def _put(self, put: Put, revision: int) -> bool:
        """False if the key cannot be owned, because it has a lease and may expire without notice."""
        key = encode_key(put.key)
        owned = self._owned.get(key)
        if owned is None:
            return True
        if put.lease:
            return False
        before = owned.kv
        if before is None:
            owned.kv = KeyValue(key, bytes(put.value), revision, revision, 1)
        else:
            value = before.value if put.keep_value else bytes(put.value)
            owned.kv = before._replace(value=value, mod_revision=revision, version=before.version + 1)
        return True

    # -- transactions that need no server

    def evaluate(self, txn: Txn) -> TxnResult | None:
        """The result, if the transaction only reads and all its keys are owned; otherwise None."""
        if not (txn.compare or txn.success or txn.failure):
            return None
        succeeded = self._holds(txn.compare)
        if succeeded is None:
            return None
        results: list[OpResult] = []
        for op in txn.success if succeeded else txn.failure:
            result = self.evaluate(op) if isinstance(op, Txn) else self.read_local(op) if isinstance(op, Get) else None
            if result is None:
                return None
            results.append(result)
        return TxnResult(self.revision, succeeded, tuple(results))

    def read_local(self, get: Get) -> RangePage | None:
        owned = self.find(encode_key(get.key)) if is_cacheable(get) else None
        return None if owned is None else page_of(owned.kv, get, self.revision)

    def _holds(self, comparisons: Iterable[Compare]) -> bool | None:
        for compare in comparisons:
            owned = None if compare.end else self.find(encode_key(compare.key))
            if owned is None:
                return None
            if not holds(owned.kv, compare):
                return False
        return True


# -- request helpers


def is_cacheable(get: Get) -> bool:
    """Whether the request is for the current state of a single key."""
    filtered = get.min_mod_revision or get.max_mod_revision or get.min_create_revision or get.max_create_revision
    return not (get.end or get.revision or filtered) and get.limit >= 0


def page_of(kv: KeyValue | None, get: Get, revision: int) -> RangePage:
    if kv is None:
        return RangePage(revision, (), 0)
    if get.count_only:
        return RangePage(revision, (), 1)
    return RangePage(revision, (kv._replace(value=b"") if get.keys_only else kv,), 1)


def span_of(op: Put | Delete) -> KeyRange:
    end = op.end if isinstance(op, Delete) else None
    return KeyRange(encode_key(op.key), b"" if end is None else encode_key(end))


def spans_of(op: Op) -> Iterator[KeyRange]:
    """The ranges of all possible writes, in both branches."""
    if isinstance(op, Txn):
        for each in (*op.success, *op.failure):
            yield from spans_of(each)
    elif not isinstance(op, Get):
        yield span_of(op)


def _done(op: Op, result: OpResult) -> Iterator[Put | Delete]:
    """The writes of the branches that ran."""
    if isinstance(op, Txn):
        assert isinstance(result, TxnResult)
        taken = op.success if result.succeeded else op.failure
        for each, outcome in zip(taken, result.results, strict=True):
            yield from _done(each, outcome)
    elif not isinstance(op, Get):
        yield op


def holds(kv: KeyValue | None, compare: Compare) -> bool:
    """Evaluates as the server does: a key that does not exist has no value, and all its numbers are 0."""
    if kv is None and compare.target is Target.VALUE:
        return False
    actual = 0 if kv is None else getattr(kv, _FIELDS[compare.target.value])
    return bool(_RELATIONS[compare.relation](actual, compare.operand))

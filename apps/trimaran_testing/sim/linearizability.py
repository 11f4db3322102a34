"""Linearizability: is there an order of the operations that explains every response, and agrees with real time?

A depth-first search over orders (Wing and Gong), which tries each combination of finished operations and keys' state
only once (Lowe). An operation with unknown result may have taken effect at any time after its call, or never. Pure.

Keys are checked in separate parts. Keys that an operation uses together (a transaction, a range, the end of a lease)
belong to one part. If each part has an order, so has the whole (Herlihy and Wing, theorem 1).

There are two modes. With `revisions`, the revisions in the responses define the order: within a part, revisions never
decrease, each change has its own, and an unknown write whose value was read or watched has the revision that was shown.
This leaves the search almost no choice, and also compares the revisions with the model's. It assumes what
serializability.py checks, so a violation may concern only revisions. Without `revisions`, only values, versions and
leases are used, as if the store had no revisions: this is slower, and proves more.

Not checked here: serializable reads and reads of old revisions (serializability.py), and the promises about leases
(leases.py).
Source: Wing, Gong: Testing and Verifying Concurrent Objects, 1993; Lowe: Testing for Linearizability, 2016.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from math import inf
from typing import Final, NamedTuple

from trimaran_client.data.requests import Compare, Delete, Get, Put, Relation, Target, Txn, encode_key
from trimaran_client.data.values import DeleteResult, KeyValue, PutResult, RangePage, TxnResult
from trimaran_testing.sim import model
from trimaran_testing.sim.history import CallOutcome, History, Operation
from trimaran_testing.sim.rpc import Request, Result, Revoke, keys_of, ops_of, writes
from trimaran_testing.sim.timeline import all_shown, changes
from trimaran_testing.sim.verdict import Verdict

INVARIANT: Final = "linearizability"
#: The maximum number of search steps for one part; correct histories need a few for each operation.
STEPS_MAX = 300_000
#: Stands for an unknown revision. As a number, it has the only certain property of such a revision: it is not 0.
_UNTOLD: Final = 1 << 62
#: The client of operations that no client requested.
NOBODY: Final = -1
#: Checked in addition to transactions.
_CHECKED: Final = (Get, Put, Delete, Revoke)
#: A comparison that is always false, because the key cannot exist.
_NEVER_HOLDS: Final = (Compare(b"", None, Target.VALUE, Relation.EQUAL, b""),)


def check(history: History, *, revisions: bool = True, steps_max: int = STEPS_MAX) -> Verdict:
    verdict = Verdict()
    written = {(kv.key, kv.value): kv.mod_revision for kv in all_shown(history)}
    for part in parts(history):
        keys, operations = part.keys, part.operations
        search = _Search(part, history.base, written if revisions else None)
        decided = search.run(steps_max)
        name = b" ".join(keys[:4]).decode(errors="replace") + (" ..." if len(keys) > 4 else "")
        if decided is None:
            verdict.gave_up.append(f"{INVARIANT} of {name}: {len(operations)} operations, {steps_max} steps")
        elif not decided:
            verdict.add(INVARIANT, f"no order of the operations on {name}", *search.trouble())
    return verdict


class Part(NamedTuple):
    """Keys that belong together, ascending; their operations, in the order of calls; and the keys that each uses."""

    keys: list[bytes]
    operations: list[Operation]
    touched: list[list[bytes]]


def parts(history: History) -> Iterator[Part]:
    checked = [*filter(_is_checked, history.operations)]
    leased: dict[int, set[bytes]] = defaultdict(set)
    keys: set[bytes] = set()
    for operation in checked:
        for op in ops_of(operation.request):
            span = keys_of(op)
            if span.is_point:
                keys.add(span.start)
            if isinstance(op, Put) and op.lease:
                leased[op.lease].add(span.start)
        if isinstance(operation.request, Txn):
            keys.update(encode_key(compare.key) for compare in operation.request.compare)
    everything = sorted(keys)
    checked += _ends(checked, leased)
    groups = _Groups(everything)
    touched = {operation.id: _touched(operation, everything, leased) for operation in checked}
    for each in touched.values():
        groups.join(each)
    members: dict[bytes, list[Operation]] = defaultdict(list)
    for operation in checked:
        if touched[operation.id]:
            members[groups.head(touched[operation.id][0])].append(operation)
    by_head: dict[bytes, list[bytes]] = defaultdict(list)
    for key in everything:
        by_head[groups.head(key)].append(key)
    for head, group in members.items():
        group.sort(key=lambda each: each.invoked)
        yield Part(by_head[head], group, [touched[each.id] for each in group])


def _is_checked(operation: Operation) -> bool:
    """Unanswered reads and refused operations are left out, because they prove nothing."""
    if operation.outcome is CallOutcome.FAILED:
        return False
    request = operation.request
    if isinstance(request, Txn):
        # A transaction with only serializable reads, or in etcd with none, is answered from any member's own state.
        local = all(isinstance(op, Get) and (op.serializable or op.revision) for op in ops_of(request))
        return not local and (writes(request) or operation.outcome is CallOutcome.OK)
    if isinstance(request, Get):
        return operation.outcome is CallOutcome.OK and not request.serializable and not request.revision
    return isinstance(request, Put | Delete | Revoke)


def _touched(operation: Operation, everything: Sequence[bytes], leased: Mapping[int, set[bytes]]) -> list[bytes]:
    request = operation.request
    if isinstance(request, Revoke):
        return sorted(leased.get(request.id, ()))
    found: list[bytes] = []
    for op in ops_of(request):
        low, high = keys_of(op).bounds
        end = len(everything) if high is None else bisect_left(everything, high)
        found += everything[bisect_left(everything, low) : end]
    if isinstance(request, Txn):
        found += [encode_key(compare.key) for compare in request.compare]
    return found


def _ends(checked: Sequence[Operation], leased: Mapping[int, set[bytes]]) -> list[Operation]:
    """A lease may expire when it has keys: an operation that no client requested, and without a response.

    Once for each put, because an id that is granted again may end again.
    """
    found: list[Operation] = []
    for operation in checked:
        for op in ops_of(operation.request):
            if isinstance(op, Put) and op.lease in leased:
                found.append(
                    Operation(
                        -1 - len(found), NOBODY, operation.member, Revoke(op.lease), operation.invoked, error="expiry"
                    )
                )
    return found


class _Groups:
    """Union-find."""

    def __init__(self, keys: Iterable[bytes]) -> None:
        self._up = {key: key for key in keys}

    def head(self, key: bytes) -> bytes:
        up = self._up
        while up[key] != key:
            up[key] = key = up[up[key]]
        return key

    def join(self, keys: Sequence[bytes]) -> None:
        for key in keys[1:]:
            self._up[self.head(key)] = self.head(keys[0])


class _Node:
    """A position of the search: the state of the keys, as a dict and in a hashable form.

    `revision` is that of the last change with a known one; `untold` counts the changes without.
    """

    __slots__ = ("mark", "revision", "state", "untold")

    def __init__(
        self, state: Mapping[bytes, KeyValue], mark: tuple[KeyValue | None, ...], revision: int, untold: int
    ) -> None:
        self.state = state
        self.mark = mark
        self.revision = revision
        self.untold = untold


class _Search:
    """A depth-first search over orders of the operations of one part. Its keys do not exist at first.

    `done` has a bit for each operation that is in the order; the others are linked in the order of their calls. Only
    operations that were called before the next return can follow. So the width of a step depends on the number of
    clients and unknown results, not on the length of the history.
    """

    def __init__(self, part: Part, base: int, written: Mapping[tuple[bytes, bytes], int] | None) -> None:
        """`written`: the revision at which each key was seen to get each value; None in the mode without revisions."""
        self._keys = part.keys
        self._touched = part.touched
        self._base = base
        self._revisions = revisions = written is not None
        self.operations = part.operations if written is None else _settled(part.operations, written)
        size = len(self.operations)
        self._returned: list[float] = [_returned(each) for each in self.operations]
        self._called = [each.invoked.sequence for each in self.operations]
        #: With revisions: the rank of each operation that has one, all ranks in order, and how many of them are done.
        self._rank = self._ranks() if revisions else {}
        self._ranks_ascending = sorted(self._rank.values())
        self._ranked = 0
        self._changed = sorted({revision for revision, reads in self._rank.values() if not reads})
        # Links between the operations that are not done. Index `size` is before the first and after the last.
        self._next = [*range(1, size + 1), 0]
        self._before = [size, *range(size)]
        self._known_left = sum(self._must(at) for at in range(size))
        self._order: list[int] = []
        self._longest: list[int] = []
        self._done = 0
        self._seen: set[tuple[int, tuple[KeyValue | None, ...]]] = set()
        self._node = _Node({}, (None,) * len(part.keys), 0, 0)
        self._stack: list[tuple[_Node, Iterator[tuple[int, _Node]]]] = []
        self._left = self._candidates()

    def run(self, steps_max: int) -> bool | None:
        """Whether there is an order; None if this was not decided within the steps."""
        steps = 0
        while self._known_left:
            for at, node in self._left:
                mark = (self._done | 1 << at, node.mark)
                if mark not in self._seen:
                    self._seen.add(mark)
                    break
            else:
                if not self._retreat():
                    return False
                continue
            steps += 1
            if steps > steps_max:
                return None
            self._stack.append((self._node, self._left))
            self._take(at)
            self._node = node
            self._left = self._candidates()
        return True

    def trouble(self) -> list[str]:
        """The end of the longest order that was found: its last operations, and those that cannot follow."""
        while self._retreat():
            pass
        for at in self._longest:
            self._take(at)
        shown = ["after"] + [f"    {self.operations[at]}" for at in self._longest[-6:]]
        return [*shown, "none of these can follow:"] + [f"    {self.operations[at]}" for at in self._window()[:8]]

    def _must(self, at: int) -> bool:
        """Whether it must be in the order, because it was answered, or a client saw its value."""
        return self.operations[at].outcome is CallOutcome.OK or at in self._rank

    def _ranks(self) -> dict[int, tuple[int, bool]]:
        """Operations with a higher rank come later; at one revision, the change comes first.

        A revocation may be a change.
        """
        return {
            at: (operation.revision, not _changes(operation))
            for at, operation in enumerate(self.operations)
            if operation.revision
        }

    def _retreat(self) -> bool:
        """Remove the last operation from the order. False if there is none."""
        if not self._stack:
            return False
        if len(self._order) > len(self._longest):
            self._longest = list(self._order)
        self._node, self._left = self._stack.pop()
        at = self._order.pop()
        self._done &= ~(1 << at)
        self._next[self._before[at]] = self._before[self._next[at]] = at
        self._known_left += self._must(at)
        self._ranked -= at in self._rank
        return True

    def _take(self, at: int) -> None:
        self._done |= 1 << at
        self._next[self._before[at]] = self._next[at]
        self._before[self._next[at]] = self._before[at]
        self._known_left -= self._must(at)
        self._ranked += at in self._rank
        self._order.append(at)

    def _window(self) -> list[int]:
        """The operations that were called before the next return, in the order of their calls."""
        end = len(self.operations)
        found: list[int] = []
        deadline = inf
        at = self._next[end]
        while at != end and self._called[at] <= deadline:
            found.append(at)
            deadline = min(deadline, self._returned[at])
            at = self._next[at]
        return found

    def _candidates(self) -> Iterator[tuple[int, _Node]]:
        return self._ranked_candidates() if self._revisions else iter(self._free_candidates())

    def _free_candidates(self) -> list[tuple[int, _Node]]:
        """The operations to try next, best first: by their returns, as the first to return was probably the first.

        If a response fits and the operation changes nothing, only this one is tried: every other position would be as
        good for the rest. An unknown operation that would change nothing is not needed now.
        """
        found: list[tuple[int, _Node]] = []
        for at in self._distinct(self._window()):
            for node in self._after(at):
                if node.mark != self._node.mark or isinstance(self.operations[at].request, Put):
                    found.append((at, node))
                elif self._must(at):
                    return [(at, node)]
        return sorted(found, key=lambda each: (self._returned[each[0]], self._called[each[0]]))

    def _ranked_candidates(self) -> Iterator[tuple[int, _Node]]:
        """Operations with the next revision.

        If these fail: unknown ones without a revision, on which they may depend.
        """
        rank = self._ranks_ascending[self._ranked]
        window = self._window()
        due = [at for at in window if self._rank.get(at) == rank]
        if not due:
            return  # they were called after the return of an operation with a higher revision
        found = [(at, node) for at in due for node in self._after(at)]
        # The change with this revision comes before its reads. Only if no change is possible, a read is tried alone.
        found.sort(key=lambda each: each[1].mark == self._node.mark)
        if found and found[0][1].mark == self._node.mark:
            yield found[0]
            return
        yield from found
        if self._node.untold >= self._room(rank[0]):
            return
        wild = [at for at in window if at not in self._rank]
        keys = {key for at in due for key in self._touched[at]}
        for _ in wild:
            more = {key for at in wild if not keys.isdisjoint(self._touched[at]) for key in self._touched[at]}
            if more <= keys:
                break
            keys |= more
        for at in self._distinct(wild):
            if not keys.isdisjoint(self._touched[at]):
                yield from ((at, node) for node in self._after(at) if node.mark != self._node.mark)

    def _room(self, revision: int) -> int:
        """The number of unknown changes possible up to a revision: one for each revision without a known change."""
        return revision - self._base - bisect_right(self._changed, revision)

    def _distinct(self, window: Iterable[int]) -> Iterator[int]:
        """Of several ends of one lease only the first, because they are interchangeable."""
        ends: set[Request] = set()
        for at in window:
            operation = self.operations[at]
            if operation.client == NOBODY:
                if operation.request in ends:
                    continue
                ends.add(operation.request)
            yield at

    def _after(self, at: int) -> Iterator[_Node]:
        """The nodes after this operation; none if its response does not fit here."""
        node, operation = self._node, self.operations[at]
        revision = self._revision(operation)
        for request in _readings(node.state, operation):
            answered = model.execute(node.state, request, revision)
            if operation.outcome is CallOutcome.OK and not _agree(answered.result, operation.result, self._revisions):
                continue
            if not self._fits(operation, bool(answered.changes)):
                continue
            if not answered.changes:
                yield node
                continue
            state = model.changed(node.state, answered.changes)
            mark = tuple(state.get(key) for key in self._keys)
            reached = max(node.revision, operation.revision)
            yield _Node(state, mark, reached, node.untold + (not operation.revision))

    def _fits(self, operation: Operation, changes_keys: bool) -> bool:
        """Checks only the revision."""
        if not self._revisions or not operation.revision:
            return True
        last = self._node.revision
        if changes_keys:
            return operation.revision > last
        # If the value of an unknown write was seen, it must have been written.
        return operation.revision >= last and operation.outcome is CallOutcome.OK

    def _revision(self, operation: Operation) -> int:
        return operation.revision if self._revisions and operation.revision else _UNTOLD


def _changes(operation: Operation) -> bool:
    """Whether it changed keys, as far as known. An unknown operation with a revision was seen to do so."""
    return changes(operation) or (operation.outcome is CallOutcome.UNKNOWN and bool(operation.revision))


def _returned(operation: Operation) -> float:
    if operation.outcome is CallOutcome.OK and operation.returned is not None:
        return operation.returned.sequence
    return inf


def _settled(operations: Sequence[Operation], written: Mapping[tuple[bytes, bytes], int]) -> list[Operation]:
    """Unknown writes whose value was seen, with the revision of the write.

    Values that several operations write are left out, because they prove nothing.
    """
    writers: dict[tuple[bytes, bytes], list[Operation]] = defaultdict(list)
    for operation in operations:
        for op in ops_of(operation.request):
            if isinstance(op, Put):
                writers[encode_key(op.key), op.value].append(operation)
    settled: dict[int, int] = {}
    for place, wrote in writers.items():
        if len(wrote) == 1 and wrote[0].outcome is CallOutcome.UNKNOWN and place in written:
            settled[wrote[0].id] = written[place]
    return [replace(each, revision=settled[each.id]) if each.id in settled else each for each in operations]


def _readings(state: model.State, operation: Operation) -> Iterator[Get | Put | Delete | Txn | Revoke]:
    """The request.

    For a transaction whose comparisons cannot be evaluated here, one request for each possible branch.
    """
    request = operation.request
    if not isinstance(request, Txn):
        assert isinstance(request, _CHECKED)
        yield request
        return
    clear = [compare for compare in request.compare if not _is_hazy(state, compare)]
    if len(clear) == len(request.compare):
        yield request
        return
    answered = operation.result.succeeded if isinstance(operation.result, TxnResult) else None
    if answered is not False and all(model.holds(state, compare) for compare in clear):
        yield replace(request, compare=())
    if answered is not True:
        yield replace(request, compare=_NEVER_HOLDS)


def _is_hazy(state: model.State, compare: Compare) -> bool:
    """Whether it compares a revision that the search does not know. It does know whether a key exists."""
    kv = state.get(encode_key(compare.key))
    if kv is None or compare.operand == 0:
        return False
    if compare.target is Target.MOD:
        return kv.mod_revision == _UNTOLD
    return compare.target is Target.CREATE and kv.create_revision == _UNTOLD


def _agree(said: Result, seen: Result, revisions: bool) -> bool:
    """Whether the model's response equals the store's, as far as the model knows revisions."""
    if said == seen:
        return True
    match said, seen:
        case RangePage(_, kvs, count), RangePage(_, others, other_count):
            return count == other_count and _all_agree(kvs, others, revisions)
        case PutResult(_, prev), PutResult(_, other):
            return prev is other or (prev is not None and other is not None and _kv_agrees(prev, other, revisions))
        case DeleteResult(_, deleted, prevs), DeleteResult(_, other_deleted, others):
            return deleted == other_deleted and _all_agree(prevs, others, revisions)
        case TxnResult(_, succeeded, results), TxnResult(_, other_succeeded, others):
            return (
                succeeded == other_succeeded
                and len(results) == len(others)
                and all(_agree(each, other, revisions) for each, other in zip(results, others, strict=True))
            )
        case _:
            return False


def _all_agree(kvs: Sequence[KeyValue], others: Sequence[KeyValue], revisions: bool) -> bool:
    return len(kvs) == len(others) and all(
        _kv_agrees(kv, other, revisions) for kv, other in zip(kvs, others, strict=True)
    )


def _kv_agrees(kv: KeyValue, other: KeyValue, revisions: bool) -> bool:
    if (kv.key, kv.value, kv.version, kv.lease) != (other.key, other.value, other.version, other.lease):
        return False
    return not revisions or (
        kv.create_revision in (_UNTOLD, other.create_revision) and kv.mod_revision in (_UNTOLD, other.mod_revision)
    )

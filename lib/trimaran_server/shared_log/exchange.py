"""What a node exchanges with the other members of a shared log: messages, heartbeats, and snapshots.

The members are the running processes. Each adds itself to the state, and the leader removes those that are silent.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from math import inf
from typing import Final, Protocol

import trio

from trimaran.api.errors import HistoryLost
from trimaran.api.messages import MemberRemoveRequest
from trimaran.hooks.log import Logger
from trimaran.hooks.order import AwayError, Position, SharedLogError
from trimaran.hooks.storage import StateSnapshot
from trimaran.member.duties.progress import propose_nothing
from trimaran.member.member import Member
from trimaran.member.parts.peer_rpc_codec import PeerRpc, decode_peer_message
from trimaran.order import Message, SnapshotMeta
from trimaran.runtime.storage.stores import StoreWork
from trimaran.state.entry import Kind
from trimaran.state.machine import ApplyResult
from trimaran.state.membership import Membership
from trimaran_server.shared_log.cache import StateCache
from trimaran_server.shared_log.core import SharedOrder
from trimaran_server.shared_log.downgrade import DowngradeSnapshot
from trimaran_server.shared_log.snapshot import LoadedSnapshot

#: A member leaves the list after this many calls of `attend` in a row did not name it.
_ABSENT_MAX: Final = 5
#: The same problem is logged at most once in this interval, in seconds.
_QUIET_S: Final = 10.0
#: The size of the records that may wait for the state cache before the member reads the log more slowly.
_BACKLOG_BYTES: Final = 16 * 1024 * 1024
_SAVED_POLL_S: Final = 0.01


class SharedExchangeOwner(Protocol):
    """The node, as this module sees it."""

    member: Member
    log: Logger

    def wake(self) -> None: ...
    def in_turn(self, job: Callable[[], None]) -> None: ...
    def publish_again(self) -> None: ...
    def order_failed(self, error: Exception) -> None: ...
    def after(self, seconds: float, work: Callable[[], None]) -> None: ...


class SharedExchange:
    def __init__(
        self, owner: SharedExchangeOwner, order: SharedOrder, store_work: StoreWork, cache: StateCache | None = None
    ) -> None:
        self._cache = cache
        self._owner = owner
        self._member = owner.member
        self._order = order
        self._store_work = store_work
        self._absent: dict[int, int] = {}
        self._away = self._refused = self._leaving = False
        self._logged_at: dict[str, float] = {}
        self._reset_at = -inf
        self._snapshot_began = 0.0
        self.failed_calls = 0
        self.wake = owner.wake
        self.order_failed = owner.order_failed
        self.after = owner.after
        # Defragment requests that wait for the next snapshot, and those that wait for the current one.
        self._rewrites: list[Callable[[Exception | None], None]] = []
        self._rewriting: list[Callable[[Exception | None], None]] = []
        DowngradeSnapshot(self._member, self._rewrite).start()
        if store_work.wrappers.formats:
            store_work.defragment = self._rewrite if cache is None else self._rewrite_with_cache
        order.is_backlogged = self._is_backlogged
        order.is_absent = lambda: self._leaving or self._member.is_reloading
        order.begin(self)

    def _is_backlogged(self) -> bool:
        is_unsaved = self._cache is not None and self._member.store.batch.record_bytes > _BACKLOG_BYTES
        return is_unsaved or self._member.applier.is_backlogged

    def _rewrite_with_cache(self, done: Callable[[Exception | None], None]) -> None:
        self._store_work.defragment_state(lambda error: self._rewrite(done) if error is None else done(error))

    def _rewrite(self, done: Callable[[Exception | None], None]) -> None:
        """Pass the whole state through the wrappers again, for example to re-encrypt it, by saving a snapshot.

        The log accepts only a newer snapshot than it has, so an entry without effect comes first.
        """

        def applied(outcome: ApplyResult) -> None:
            if outcome.error is not None:
                done(outcome.error)
            else:
                self._rewrites.append(done)
                self._order.snapshot_requested = True

        self._member.propose(Kind.LEASE_CHECKPOINT, b"", applied)

    def _rewritten(self, error: Exception | None) -> None:
        waiting, self._rewriting = self._rewriting, []
        for done in waiting:
            self._owner.in_turn(partial(done, error))

    # For the node's turn.

    def send(self) -> None:
        messages = [(rpc.to, rpc.encode()) for rpc in self._member.take_rpcs()]
        if messages:
            self._order.post(messages)

    def follow(self, members: Membership) -> None:
        member = self._member
        for each in members.all():
            if each.id not in member.linked_since and each.id != member.id:
                member.link_up(each.id)
        for peer in [peer for peer in member.linked_since if peer not in members]:
            member.link_down(peer)
        if member.id not in members and not self._leaving:
            self._owner.publish_again()

    def claim(self, _meta: SnapshotMeta) -> LoadedSnapshot:
        loaded = self._order.claim()
        if self._cache is not None:
            self._cache.installing = loaded.progress
        return loaded

    async def hand_over(self, patience_s: float) -> None:
        """Leave the list of members, and let another one take over immediately."""
        self._order.save_if_due()  # a short run may have had no tick since its writes
        self._leaving = True
        left = trio.Event()
        self._member.propose(Kind.DEPART, _departure(self._member.id), lambda _: left.set())
        with trio.move_on_after(patience_s):
            await left.wait()
            gone = trio.Event()
            self._order.leave(gone.set)
            await gone.wait()

    async def finish(self) -> None:
        """Wait for the snapshot and the trim. Otherwise a log that only short runs use would grow forever."""
        while self._order.is_saving:  # noqa: ASYNC110 - once per stop
            await trio.sleep(_SAVED_POLL_S)

    # For the order (order.SharedOwner).

    def messages(self, messages: Sequence[bytes]) -> None:
        for data in messages:
            try:
                message = decode_peer_message(data, _refuse)
            except ValueError as error:
                self._owner.log.warning("letter_refused", reason=str(error))
                continue
            if isinstance(message, PeerRpc):
                self._owner.in_turn(partial(self._member.receive_rpc, message))

    def alive(self, members: Sequence[int]) -> None:
        self._member.attending = frozenset(members)
        absent = [each.id for each in self._member.machine.members.all() if each.id not in members]
        self._absent = {member: self._absent.get(member, 0) + 1 for member in absent}
        if self._member.is_leader:
            for member, times in self._absent.items():
                if times % _ABSENT_MAX == 0:
                    self._member.leader_requests.propose(Kind.DEPART, _departure(member), lambda _: None)

    def state_bytes(self) -> int:
        return self._member.used_bytes

    def save_snapshot(self) -> None:
        self._owner.in_turn(self._take_snapshot)

    def _take_snapshot(self) -> None:
        self._rewriting, self._rewrites = self._rewrites, []
        self._store_work.open_snapshot(partial(self._taken, self._order.applied))

    def _taken(self, position: Position, snapshot: StateSnapshot | Exception) -> None:
        if isinstance(snapshot, Exception):
            self.snapshot_failed(snapshot)
            self._order.snapshot_failed()
        else:
            self._owner.log.info("snapshot_begun", index=position.index)
            self._snapshot_began = self._member.host.stopwatch()
            self._order.save(position, snapshot)

    def snapshot_saved(self, position: Position, size_bytes: int) -> None:
        self._member.metrics.backend_snapshot_s.observe(self._member.host.stopwatch() - self._snapshot_began)
        self._owner.log.info("snapshot_saved", index=position.index, bytes=size_bytes)
        self._rewritten(None)

    def snapshot_superseded(self) -> None:
        self._rewritten(SharedLogError("another member has just saved a snapshot: try again"))

    def snapshot_failed(self, error: Exception) -> None:
        self._owner.log.warning("snapshot_failed", error=str(error))
        self._rewritten(error)

    def history_lost(self, position: Position) -> None:
        self._owner.log.error(
            "entries_lost",
            index=position.index,
            reason="the log does not have the last entry that this member has applied: it was restored from a backup, or "
            "failed over to a copy that lagged behind",
            next_step="use synchronous replication for the log; this member now reloads its state from the log",
        )
        self._member.end_streams(HistoryLost())

    def reached(self, error: Exception | None) -> None:
        if error is None:
            if self._away and not self._order.appends_fail:
                self._away = False
                self._report_end("order_reached")
            return
        self.failed_calls += 1
        text, now = str(error), self._member.timers.now
        if now - self._logged_at.get(text, -_QUIET_S) >= _QUIET_S:
            self._logged_at = {known: at for known, at in self._logged_at.items() if now - at < _QUIET_S} | {text: now}
            self._owner.log.warning("order_not_reached", reason=text)
            self._away = self._away or isinstance(error, AwayError)
            self._refused = self._refused or not isinstance(error, AwayError)

    def probe_overdue(self) -> None:
        """Make sure that a proposal is waiting, so that the member's write monitor takes over."""
        if not self._member.proposals.pending:
            propose_nothing(self._member)

    def written(self) -> None:
        """Log the end of a write outage. Only a write shows that, because reads continue during the outage."""
        if self._refused:
            self._refused = False
            self._report_end("order_accepts_writes")

    def _report_end(self, event: str) -> None:
        """The next outage is reported at once, even with the same reason, unless the log keeps flapping."""
        self._owner.log.info(event)
        now = self._member.timers.now
        if now - self._reset_at >= _QUIET_S:
            self._reset_at = now
            self._logged_at.clear()


def _departure(member: int) -> bytes:
    return MemberRemoveRequest(ID=member).SerializeToString()


def _refuse(data: bytes) -> Message:
    raise ValueError(f"a message of {len(data)} bytes is not a valid peer RPC")

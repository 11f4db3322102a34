"""Watch: many watches on one stream, each for a range of keys from a revision on.

Owns the stream's part of a watch: ids, control responses, progress, fragments, and pausing while the client does not
read. Which events a watcher gets, and in which order, is decided by the hub (mvcc/watch.py).

Invariants: a watch is announced before its first event; after a progress response at revision R no event at or below R
follows on the stream; a stream that is not read uses no memory beyond its send buffer.
Source: etcd server/etcdserver/api/v3rpc/watch.go and server/storage/mvcc/watcher.go (behaviour).

Walk-through: a watch.

1. Create. The frontend starts the Watch method, which returns the stream's handler
   (`trimaran_server/pipeline/watches.py`). Each create request goes through the same stages as a call, and the service
   (`trimaran_server/services/watch.py`) calls `WatchHub.add` (`mvcc/watch.py`). A watcher is a key range and the next
   revision that it needs. Nothing is written to the log.
2. Catch up. A watcher that starts in the past is *unsynced*. After each turn, `Member.background` (`member/member.py`)
   lets `WatchHub.catch_up` (`mvcc/watch.py`) send it a bounded slice of history, until it has reached the current
   revision. If that history is compacted, the watch is cancelled. Reading starts at the oldest watcher and picks up the
   others on the way, so they share one pass (`mvcc/unsynced.py`).
3. Follow. After entries are applied, `WatchHub.publish` (`mvcc/watch.py`) finds the *synced* watchers of the changed
   keys (`mvcc/matching.py`). Each event is encoded once and shared by all watchers of a range. All events of a revision
   travel together.
4. Pause. When `Call.send` (`api/call.py`) reports a full buffer, the stream's watchers are paused, and nothing more is
   buffered for them. When the client reads again, they return to step 2. A progress notification waits until every
   watch of the stream has reached its revision.
5. Check again. When permissions change, `WatchGuard` (`trimaran_server/pipeline/watch_guard.py`) authorizes the open
   watches again before they get another event.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from trimaran.api.errors import (
    ApiError,
    RequestTooManyRequests,
)
from trimaran.api.messages import WatchCreateRequest, WatchRequest
from trimaran.api.watch_position import POSITIONS_FIELD
from trimaran.api.wire import read_varint, varint
from trimaran.member.base.activity import OpenWatch
from trimaran.member.base.timers import Timer
from trimaran.member.member import Member
from trimaran.mvcc.watch import Watcher
from trimaran_server.pipeline.call import ServedCall
from trimaran_server.pipeline.long_calls import Open
from trimaran_server.pipeline.pipeline import Handler

PATH: Final = "/etcdserverpb.Watch/Watch"

#: Control responses that may wait for the client to read; beyond this limit the stream ends.
CONTROLS_HELD_MAX = 10_000
#: Bytes of a watch's bounds that count as one more watch.
UNIT_BYTES: Final = 1024
#: The watch id of responses that belong to no single watch.
NO_WATCH: Final = -1
_DUPLICATE_ID: Final = "mvcc: duplicate watch ID provided on the WatchStream"

# Fields of WatchResponse, with their tags.
_WATCH_ID: Final = b"\x10"
_CREATED: Final = b"\x18\x01"
_CANCELED: Final = b"\x20\x01"
_COMPACT_REVISION: Final = b"\x28"
_CANCEL_REASON: Final = b"\x32"
_FRAGMENT: Final = b"\x38\x01"


def handlers(member: Member) -> Mapping[str, Handler]:
    return {PATH: lambda call: ServedWatch(member, call)}


class ServedWatch:
    """One Watch call. It is the sink of all its watchers."""

    def __init__(self, member: Member, call: ServedCall) -> None:
        self._member = member
        self._hub = member.hub
        self._call = call
        self._watchers: dict[int, Watcher] = {}
        # The number of units that these watches count in the member's quota.
        self._units = 0
        self._fragmented: set[int] = set()
        # Watches with progress notifications, and whether one is due (nothing was sent since the last interval).
        self._progress: dict[int, bool] = {}
        self._progress_timer: Timer | None = None
        self._progress_asked = False
        self._next_id = 0
        self._user = ""
        # Watches are held while the client does not read (`_blocked`), and while they are authorized again.
        self._held = self._blocked = self._paused = False
        # Control responses since the client stopped reading.
        self._controls_held = 0
        self._reported_revision = 0
        if POSITIONS_FIELD in call.metadata:
            self._hub.position_reports[self] = self._report_positions
        self._open = Open(call, self._close)
        member.metrics.watch_streams += 1
        call.when_writable(self._writable)

    # Messages from the client.

    def handle(self, request: WatchRequest) -> str:
        """Returns the reason if it refuses a new watch."""
        which = request.WhichOneof("request_union")
        if which == "create_request":
            return self._create(request.create_request)
        if which == "cancel_request":
            self._cancel(request.cancel_request.watch_id)
        elif which == "progress_request":
            self._progress_asked = True
            self.caught_up()
        return ""

    def on_half_close(self) -> None:
        """Watches continue, as in etcd: the stream ends when the client cancels it or disconnects."""

    def _create(self, request: WatchCreateRequest) -> str:
        key, end = request.key or b"\0", request.range_end
        if request.watch_id and request.watch_id in self._watchers:
            return self.refuse(_DUPLICATE_ID)
        if self._member.watches.refuses(self._units, _units(key, end)):
            return self.refuse(RequestTooManyRequests.text)
        self._add(request, key, end)
        return ""

    def refuse(self, reason: str) -> str:
        self._control(NO_WATCH, _CREATED + _CANCELED + _reason(reason))
        return reason

    def _add(self, request: WatchCreateRequest, key: bytes, end: bytes) -> None:
        watch_id = request.watch_id or self._free_id()
        self._control(watch_id, _CREATED)
        if self._open.ended:
            return
        if request.fragment:
            self._fragmented.add(watch_id)
        if request.progress_notify:
            self._progress[watch_id] = True
            self._start_progress_timer()
        watcher = self._hub.add(
            watch_id,
            key,
            end,
            request.start_revision,
            want_prev_kv=request.prev_kv,
            no_put=WatchCreateRequest.NOPUT in request.filters,
            no_delete=WatchCreateRequest.NODELETE in request.filters,
            sink=self,
        )
        self._watchers[watch_id] = watcher
        self._reported_revision = 0
        self._member.activity.watch_serial += 1
        watcher.serial, self._user = self._member.activity.watch_serial, self._call.user
        self._count(_units(key, end))
        if self._held:
            self._hub.hold(watcher)
        if self._hub.behind:
            self._member.host.wake()

    def _free_id(self) -> int:
        while self._next_id in self._watchers:
            self._next_id += 1
        free = self._next_id
        self._next_id += 1
        return free

    def _cancel(self, watch_id: int) -> None:
        watcher = self._watchers.get(watch_id)
        if watcher is not None:
            self._hub.remove(watcher)
            self._forget(watch_id)
            self._control(watch_id, _CANCELED)
            self.caught_up()

    def _count(self, units: int) -> None:
        self._member.watches.change(self._units, self._units + units)
        self._units += units

    def _forget(self, watch_id: int) -> None:
        watcher = self._watchers.pop(watch_id)
        self._report_end(watcher)
        self._count(-_units(watcher.key, watcher.range_end))
        self._progress.pop(watch_id, None)
        self._fragmented.discard(watch_id)

    def _report_end(self, watcher: Watcher) -> None:
        for listener in self._member.activity.listeners:
            if listener.watch_ended is not None:
                listener.tell(listener.watch_ended, self.describe(watcher))

    def describe(self, watcher: Watcher) -> OpenWatch:
        lag = 0 if self._hub.synced(watcher) else max(self._member.store.revision + 1 - watcher.next_revision, 0)
        where = (self._call.address, self._user, watcher.id, watcher.key, watcher.range_end)
        return OpenWatch(watcher.serial, *where, lag, self._blocked, watcher.events, watcher.sent_bytes)

    # Called by the pipeline (pipeline/watches.py).

    def watchers(self) -> list[Watcher]:
        return list(self._watchers.values())

    def revoke(self, watcher: Watcher, error: ApiError) -> bool:
        """End a watch with this error. False if it has ended already."""
        if self._watchers.get(watcher.id) is not watcher:
            return False
        self._hub.remove(watcher)
        self._forget(watcher.id)
        self._control(watcher.id, _CANCELED + _reason(error.go_text))
        self.caught_up()
        return True

    def pause(self) -> None:
        """Deliver nothing until `resume`."""
        self._paused = True
        self._hold()

    def resume(self) -> None:
        self._paused = False
        if not self._blocked:
            self._release()

    def report_progress(self) -> None:
        for watcher in self.watchers():
            self._notify(watcher)

    # Called by the hub.

    def deliver(self, watcher: Watcher, fields: bytes, count: int, revision: int) -> None:
        """Send events, encoded as `events` fields of WatchResponse; all events of a revision come together."""
        watch_id = watcher.id
        watcher.events += count
        watcher.sent_bytes += len(fields)
        if watch_id in self._progress:
            self._progress[watch_id] = False
        head = self._member.header(revision) + _watch_id(watch_id)
        if count > 1 and watch_id in self._fragmented:
            limit = self._member.config.max_request_bytes
            if len(head) + len(fields) >= limit:
                self._send_fragments(head, fields, limit)
                return
        self._send(head + fields)

    def compacted(self, watcher: Watcher, compact_revision: int) -> None:
        """Events for this watch were compacted before delivery, so it ends. The hub has already removed it."""
        self._forget(watcher.id)
        member = self._member
        self._send(member.header(0) + _watch_id(watcher.id) + _CANCELED + _COMPACT_REVISION + varint(compact_revision))
        self.caught_up()  # a progress request may have waited for this watch only

    def caught_up(self) -> None:
        """Respond to a waiting progress request if every watch of the stream is up to date."""
        if not self._progress_asked or self._held:
            return
        if self._hub.is_publishing:
            self._hub.when_published(self)
            return
        revision = self._member.store.revision
        if self._watchers and all(self._is_synced(watcher, revision) for watcher in self._watchers.values()):
            self._progress_asked = False
            self._send(self._member.header(revision) + _watch_id(NO_WATCH))

    def _report_positions(self) -> None:
        """See api/watch_position.py."""
        revision = self._hub.revision
        if revision == self._reported_revision:
            return
        ids = [watcher.id for watcher in self._watchers.values() if self._hub.synced(watcher)]
        if ids and len(ids) == len(self._watchers):
            ids, self._reported_revision = [NO_WATCH], revision
        for watch_id in ids:
            self._send(self._member.header(revision) + _watch_id(watch_id) + _COMPACT_REVISION + varint(revision))

    def _is_synced(self, watcher: Watcher, revision: int) -> bool:
        """Whether the watcher has all events up to `revision`.

        One with a future start revision must get no response before it.
        """
        return self._hub.synced(watcher) and watcher.start_revision <= revision

    # Sending.

    def _control(self, watch_id: int, fields: bytes) -> None:
        member = self._member
        if self._blocked:
            self._controls_held += 1
            if self._controls_held > CONTROLS_HELD_MAX:
                self._open.fail(RequestTooManyRequests())
                return
        self._send(member.header(member.store.revision) + _watch_id(watch_id) + fields)

    def _send(self, message: bytes) -> None:
        if not self._call.send(message):
            self._blocked = True
            self._hold()

    def _send_fragments(self, head: bytes, fields: bytes, limit: int) -> None:
        """Send the events in several responses.

        Each is below the limit unless a single event exceeds it; all but the last are marked.
        """
        start = at = 0
        while at < len(fields):
            size, end = read_varint(fields, at + 1)
            end += size
            if at > start and len(head) + end - start >= limit:
                self._send(head + _FRAGMENT + fields[start:at])
                start = at
            at = end
        self._send(head + fields[start:])

    def _hold(self) -> None:
        if not self._held:
            self._held = True
            for watcher in self._watchers.values():
                self._hub.hold(watcher)

    def _writable(self) -> None:
        self._blocked = False
        self._controls_held = 0
        if not self._paused:
            self._release()

    def _release(self) -> None:
        if self._held:
            self._held = False
            for watcher in self._watchers.values():
                self._hub.release(watcher)
            self.caught_up()
            self._member.host.wake()

    # Periodic progress notifications.

    def _start_progress_timer(self) -> None:
        if self._progress_timer is None:
            interval = self._member.config.progress_notify_s
            # Up to a tenth more, so that streams opened together do not all send together; etcd's jitter.
            jitter = interval / 10 * self._member.random.randrange(1_000) / 1_000
            self._progress_timer = self._member.timers.call_after(interval + jitter, self._progress_due)

    def _progress_due(self) -> None:
        self._progress_timer = None
        if not self._progress:
            return
        for watch_id, due in list(self._progress.items()):
            watcher = self._watchers.get(watch_id)
            if due and watcher is not None:
                self._notify(watcher)
            self._progress[watch_id] = True
        self._start_progress_timer()

    def _notify(self, watcher: Watcher) -> None:
        revision = self._member.store.revision
        if not self._held and not self._hub.is_publishing and self._is_synced(watcher, revision):
            self._send(self._member.header(revision) + _watch_id(watcher.id))

    def _close(self) -> None:
        self._member.metrics.watch_streams -= 1
        self._hub.position_reports.pop(self, None)
        if self._progress_timer is not None:
            self._progress_timer.cancel()
        for watcher in self._watchers.values():
            self._hub.remove(watcher)
            self._report_end(watcher)
        self._watchers.clear()
        self._count(-self._units)
        self._progress.clear()
        self._fragmented.clear()


def _units(key: bytes, end: bytes) -> int:
    """The quota units of a watch: a long key uses as much memory as many short ones."""
    return 1 + (len(key) + len(end)) // UNIT_BYTES


def _watch_id(watch_id: int) -> bytes:
    return _WATCH_ID + varint(watch_id) if watch_id else b""


def _reason(text: str) -> bytes:
    encoded = text.encode()
    return _CANCEL_REASON + varint(len(encoded)) + encoded

"""All watches of a client over one stream. When the stream moves to another member, each resumes where it left off.

Owns the Watch stream and its task. A watch remembers its position (`next_revision`) and is created again from there on
the next stream. So a lost connection, a dead member or a change of endpoints causes neither gaps nor duplicates. If a
watch has a megabyte of unread events, it is cancelled on the server, and created again when the reader catches up. So
unread events stay in the store's history, and do not delay the other watches.

Invariants: a watch has no id until the server's `created` response gives it one. Events arrive in order of revision,
each revision once and complete. Every watch gets the error that ends it. No watch keeps its position once the store
is found to be replaced (continuity.py).
Source: etcd server/etcdserver/api/v3rpc/watch.go, server/proxy/grpcproxy/watch.go, client/v3/watch.go (behaviour).
"""

from __future__ import annotations

from collections import deque

import anyio
import anyio.lowlevel

from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.api.errors import ApiError
from trimaran.api.watch_position import POSITIONS_FIELD
from trimaran_client.calls.outage import RETRY_S
from trimaran_client.data import wire
from trimaran_client.data.requests import WatchFrom
from trimaran_client.data.values import Event, StoreReplaced, WatchBatch, WatchCompacted
from trimaran_client.remote.caller import RemoteCaller
from trimaran_client.remote.channel import Channel
from trimaran_client.remote.continuity import Continuity
from trimaran_client.remote.failures import MixedClusters
from trimaran_client.remote.persistent_stream import PersistentStream
from trimaran_client.remote.retrying import STALE_TOKEN, RetryVerdict, classify_error

_PATH = "/etcdserverpb.Watch/Watch"
#: The limit for unread events. Above it, the watch is cancelled, and created again later.
WAITING_BYTES_MAX = 1024 * 1024
#: The id in a response that is for all watches: a progress notification.
_ALL = -1
#: Watches request ids from here on, to detect a proxy: a member uses the requested id, etcd's grpc-proxy its own
#: ids from 0. Each id is used once, and never 0: when etcd up to 3.5.5 rejects a watch, it forgets the existing watch
#: with the requested id.
_FIRST_ID = 1 << 32
#: If the token is newer than this, a rejection is not caused by its expiry.
_TOKEN_FRESH_S = 1.0
_ASK_PROGRESS = pb.WatchRequest(progress_request=pb.WatchProgressRequest()).SerializeToString()


class PendingCreation:
    """A watch whose creation the server has not confirmed yet. `watch` is None if it was abandoned in the meantime."""

    __slots__ = ("asked_id", "early", "watch")

    def __init__(self, watch: RemoteWatch, *, early: bool) -> None:
        self.watch: RemoteWatch | None = watch
        self.early = early
        self.asked_id = 0


class RemoteWatch:
    """One watch (backend.WatchStream).

    `id` is None until the server has sent it; without a stream, so is `beginning`.
    """

    def __init__(self, watches: Watches, request: WatchFrom) -> None:
        self.created_revision = 0
        self.id: int | None = None
        self.beginning: PendingCreation | None = None
        self.next_revision = request.start_revision
        self.wants_progress = False
        #: The watch waits for a revision that the store had not reached when the watch was created.
        self.ahead = False
        #: The watch was created one revision early, and drops that revision's events: see `Watches.ask_progress`.
        self.early = False
        #: The watch was rejected once, perhaps only because of the token: see `Watches._token_may_be_expired`.
        self.rejected_once = False
        self._watches = watches
        self._request = wire.watch_request(request)  # here, where the caller gets the error for a wrong value
        self.key = self._request.create_request.key or b"\0"
        self._request.create_request.fragment = True
        self._batches: deque[tuple[WatchBatch, int]] = deque()
        self._bytes = 0
        self._parts: list[Event] = []
        self._error: ApiError | None = None
        self._changed = anyio.Event()
        self._reading = anyio.ResourceGuard("receiving from")

    # -- for its reader

    async def receive(self) -> WatchBatch:
        """The next batch. Cancelling loses nothing.

        Raises the ApiError that ended the watch, after all earlier batches.
        """
        await anyio.lowlevel.checkpoint_if_cancelled()
        while not self._batches:
            await self._wait()
        batch, size = self._batches.popleft()
        self._bytes -= size
        if not self.on_stream and self._error is None and self._bytes <= WAITING_BYTES_MAX // 2:
            self._watches.begin_on_stream(self)
        return batch

    async def request_progress(self) -> None:
        await anyio.lowlevel.checkpoint_if_cancelled()
        if self._error is not None:
            raise self._error
        self.wants_progress = True
        self._watches.ask_progress()

    async def close(self) -> None:
        self.end(errors.WatchCanceled())

    async def wait_created(self) -> None:
        while not self.created_revision:
            await self._wait()

    async def _wait(self) -> None:
        if self._error is not None:
            raise self._error
        with self._reading:
            self._changed = anyio.Event()
            await self._changed.wait()

    # -- for the stream

    @property
    def on_stream(self) -> bool:
        return self.id is not None or self.beginning is not None

    @property
    def full(self) -> bool:
        return self._bytes > WAITING_BYTES_MAX

    def request_bytes(self, watch_id: int, *, early: bool) -> bytes:
        """The request that creates the watch at its current position, with this id."""
        self.early = early and self.next_revision > 1
        self._request.create_request.start_revision = self.next_revision - self.early
        self._request.create_request.watch_id = watch_id
        return self._request.SerializeToString()

    def begun(self, revision: int) -> None:
        self._parts.clear()
        self.rejected_once = False
        self.ahead = self.next_revision - self.early > revision
        if not self.next_revision:
            self.next_revision = revision + 1
        if not self.created_revision:
            self.created_revision = revision
            self._changed.set()

    def take(self, response: pb.WatchResponse, size: int) -> None:
        """Add the new events of a response. A partial revision waits for the rest."""
        batch = wire.watch_batch(response)
        self._parts.extend(batch.events)
        if response.fragment:
            return
        events = tuple([event for event in self._parts if event.revision >= self.next_revision])
        has_partial = bool(self._parts)
        self.ahead = False
        self._parts.clear()
        if events:
            self.next_revision = events[-1].revision + 1
            self._put(WatchBatch(self.next_revision - 1, events), size)
        elif not has_partial:
            if self.wants_progress or self._request.create_request.progress_notify:
                self.progress(batch.revision)
            self.next_revision = max(self.next_revision, batch.revision + 1)

    def progress(self, revision: int) -> None:
        """Deliver a progress batch. `next_revision` stays, because etcd before 3.5.8 may report progress too early."""
        self.wants_progress = False
        self._put(WatchBatch(revision), 0)

    def _put(self, batch: WatchBatch, size: int) -> None:
        self._batches.append((batch, size))
        self._bytes += size
        self._changed.set()

    def end(self, error: ApiError) -> None:
        self._watches.forget(self)
        if self._error is None:
            self._error = error
            self._changed.set()


class Watches:
    """The watches of one client.

    The stream requires a leader: a member without one ends it, and it moves to another.
    """

    def __init__(self, caller: RemoteCaller) -> None:
        self._caller = caller
        self.continuity = Continuity(self._on_replaced)
        caller.cluster_check.own_id = lambda: self.continuity.seen.cluster_id
        #: The highest revision seen before the stream was opened; 0 once its member has been checked against that.
        self._expected_revision = 0
        self._stream = PersistentStream(caller, _PATH, self, ((POSITIONS_FIELD, "true"),))
        self._all: dict[RemoteWatch, None] = {}
        self._by_id: dict[int, RemoteWatch] = {}
        self._to_begin: deque[PendingCreation] = deque()
        #: Requested and not confirmed yet, in order.
        self._asked: deque[PendingCreation] = deque()
        #: Whether the server responds in request order. A proxy does not, and uses its own ids: so with a
        #: proxy, only one watch is created at a time.
        self._in_turn = False
        self._next_id = _FIRST_ID

    async def begin(self, request: WatchFrom) -> RemoteWatch:
        """Create a watch. It is active when this returns. Raises ApiError."""
        self._caller.check()
        if self._caller.cluster_check.is_due:
            await self._caller.cluster_check.run()
        watch = RemoteWatch(self, request)
        self._all[watch] = None
        if self._stream.open:
            self.begin_on_stream(watch)
        self._stream.start()
        try:
            await watch.wait_created()
        except StoreReplaced:
            # With endpoints of two clusters, a recipe would otherwise reload in a tight loop.
            await anyio.sleep(RETRY_S)
            raise
        except BaseException:
            self.forget(watch)
            raise
        return watch

    # -- for watches

    def begin_on_stream(self, watch: RemoteWatch, *, early: bool = False) -> None:
        if watch not in self._all or not self._stream.open:
            return  # `on_open` will create it
        watch.beginning = PendingCreation(watch, early=early)
        self._to_begin.append(watch.beginning)
        self._begin_more()

    def _begin_more(self) -> None:
        while self._to_begin and (self._in_turn or not self._asked):
            beginning = self._to_begin.popleft()
            watch = beginning.watch
            if watch is None:
                continue
            self._asked.append(beginning)
            beginning.asked_id, self._next_id = self._next_id, self._next_id + 1
            self._stream.send(watch.request_bytes(beginning.asked_id, early=beginning.early or watch.wants_progress))
            if watch.wants_progress:
                self._stream.send(_ASK_PROGRESS)

    def forget(self, watch: RemoteWatch) -> None:
        self._all.pop(watch, None)
        self._take_off_stream(watch)
        self._stream.look()

    def ask_progress(self) -> None:
        """Ask the server for the progress of all watches.

        The server does not respond while a watch waits for a future revision. That is the case for each watch that was
        up to date when it was created again. Such a watch is created once more, one revision earlier.
        """
        for watch in [watch for watch in self._by_id.values() if watch.ahead]:
            self._take_off_stream(watch)
            self.begin_on_stream(watch, early=True)
        self._stream.send(_ASK_PROGRESS)

    def _take_off_stream(self, watch: RemoteWatch) -> None:
        if watch.id is not None:
            self._cancel(watch.id)
        self._detach(watch)

    def _cancel(self, watch_id: int) -> None:
        cancel = pb.WatchRequest(cancel_request=pb.WatchCancelRequest(watch_id=watch_id))
        self._stream.send(cancel.SerializeToString())

    def _detach(self, watch: RemoteWatch) -> None:
        """Forget the watch's place on the stream, which it has left, or will have after the server's response."""
        if watch.id is not None:
            self._by_id.pop(watch.id, None)
            watch.id = None
        if watch.beginning is not None:
            watch.beginning.watch = None
            watch.beginning = None

    # -- for the stream

    @property
    def wanted(self) -> bool:
        return bool(self._all)

    def on_open(self) -> None:
        self._expected_revision = self.continuity.seen.revision
        self._to_begin.clear()
        self._asked.clear()
        self._in_turn = False
        for watch in self._all:
            self._detach(watch)
            if not watch.full:
                self.begin_on_stream(watch)

    def on_failed(self, error: ApiError) -> None:
        for watch in list(self._all):
            watch.end(error)

    def _on_replaced(self, error: StoreReplaced) -> None:
        """End the watches with `error`. A watch that has no position yet simply begins in the new store."""
        for watch in [watch for watch in self._all if watch.next_revision]:
            watch.end(error)

    async def on_message(self, message: bytes, channel: Channel) -> None:
        response = pb.WatchResponse.FromString(message)
        if self.continuity.is_foreign(response.header):
            await self._check_endpoints()
        self.continuity.note(response.header)
        if response.created:
            is_behind = response.header.revision < self._expected_revision
            if is_behind and not response.canceled and self._asked and (watch := self._asked[0].watch):
                await self._check_revision(channel, watch.key)
            self._on_created(response)
        elif response.compact_revision and not response.canceled:
            self._on_position(response.watch_id, response.compact_revision)
        elif response.watch_id == _ALL and not response.canceled:
            for watch in self._by_id.values():
                if watch.wants_progress:
                    watch.progress(response.header.revision)
        elif watch := self._by_id.get(response.watch_id):
            if response.canceled:
                self._on_canceled(watch, response)
            else:
                watch.take(response, len(message))
                if watch.full:
                    self._take_off_stream(watch)

    async def _check_endpoints(self) -> None:
        """Check the endpoints. MixedClusters makes the stream look for a member of its own cluster; no watch ends."""
        try:
            await self._caller.cluster_check.run()
        except MixedClusters:
            await anyio.sleep(RETRY_S)
            raise

    async def _check_revision(self, channel: Channel, key: bytes) -> None:
        """Tell a lagging member from a store that went back, by a linearizable read of a watched (readable) key."""
        bound, self._expected_revision = self._expected_revision, 0
        request = pb.RangeRequest(key=key, count_only=True).SerializeToString()
        metadata = self._caller.metadata(require_leader=True)
        try:
            self.continuity.note(wire.header(await channel.unary(wire.RANGE, request, metadata, read_only=True)), bound)
        except ApiError as error:
            has_user = self._caller.tokens.has_user
            # If a policy refuses only the read, the watches continue, and the program's next call makes the check.
            if classify_error(error, read_only=True, has_user=has_user, persistent=True) is not RetryVerdict.RAISE:
                raise

    def _on_position(self, watch_id: int, revision: int) -> None:
        """Advance one watch, or all, past `revision`; see trimaran.api.watch_position."""
        for watch in self._by_id.values() if watch_id == _ALL else [self._by_id.get(watch_id)]:
            if watch is not None:
                watch.next_revision = max(watch.next_revision, revision + 1)

    def _on_created(self, response: pb.WatchResponse) -> None:
        """Handles the response for a new watch. If the watch was rejected, the response has no id."""
        if not self._asked:
            return
        beginning = self._asked.popleft()
        watch = beginning.watch
        self._in_turn = self._in_turn or response.watch_id == beginning.asked_id
        if watch is not None:
            watch.beginning = None
            if response.canceled:
                self._on_canceled(watch, response)
            else:
                watch.id = response.watch_id
                self._by_id[watch.id] = watch
                watch.begun(response.header.revision)
        elif not response.canceled:
            self._cancel(response.watch_id)  # abandoned in the meantime
        self._begin_more()

    def _on_canceled(self, watch: RemoteWatch, response: pb.WatchResponse) -> None:
        # After a compaction error, etcd's grpc-proxy keeps the watch, and lets later watches of the same keys wait with it.
        self._take_off_stream(watch)
        error = wire.watch_error(response)
        if watch.early and isinstance(error, WatchCompacted) and error.compact_revision <= watch.next_revision:
            if watch.wants_progress:
                watch.progress(watch.next_revision - 1)
            self.begin_on_stream(watch)  # only the additional revision is compacted
            return
        if isinstance(error, STALE_TOKEN):
            raise error  # for the whole stream, which is opened again with a new token
        if response.created and isinstance(error, errors.PermissionDenied) and self._token_may_be_expired(watch):
            watch.rejected_once = True
            raise errors.InvalidAuthToken from error
        watch.end(error)

    def _token_may_be_expired(self, watch: RemoteWatch) -> bool:
        """Whether PermissionDenied may mean an expired token, as in etcd 3.4.18 to 3.4.21 and 3.5.0 to 3.5.5."""
        tokens = self._caller.tokens
        is_fresh = tokens.current == self._stream.token and tokens.age_s < _TOKEN_FRESH_S
        return tokens.has_user and not watch.rejected_once and not is_fresh

"""Calls a cluster: tries endpoints in turn until one responds, never repeats a write, and enforces the timeout.

Owns the retry loop: the next endpoint, the token, what may be retried (retrying.py), and the backoff.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Iterable
from math import inf
from typing import Any, Generic, Protocol, TypeAlias, TypeVar

import anyio
import anyio.lowlevel

from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.api.errors import ApiError
from trimaran.backoff import Backoff, Random
from trimaran_client.calls.backend import CALL_METADATA, CallOptions
from trimaran_client.data.values import KeyValue
from trimaran_client.life.closed import ClientClosed, OwnLoop
from trimaran_client.life.closing import Lives
from trimaran_client.life.detached import DETACHMENT
from trimaran_client.life.tasks import Starter
from trimaran_client.life.timeouts import CALL_DEADLINE, Deadline, with_outage
from trimaran_client.process.log_relay import LOG
from trimaran_client.process.system import SYSTEM
from trimaran_client.remote.balancer import Balancer, Subchannel
from trimaran_client.remote.channel import Channel, ChannelStream, Metadata
from trimaran_client.remote.cluster_check import ClusterCheck
from trimaran_client.remote.endpoint import ServerEndpoint, parse_endpoint
from trimaran_client.remote.failures import NotSent
from trimaran_client.remote.leader_need import HAS_LEADER, LeaderNeed, leader_need
from trimaran_client.remote.retrying import (
    PERSISTENT_STREAMS,
    READ_ONLY,
    STALE_TOKEN,
    RetryVerdict,
    adjust_retry_safe,
    classify_error,
    is_final,
    retry_backoff,
)
from trimaran_client.remote.settings import ChannelSettings
from trimaran_client.remote.tokens import AUTHENTICATE, ClientToken

R = TypeVar("R")
T = TypeVar("T")
#: One attempt: (connection, metadata, seconds left or None for no limit).
Operation: TypeAlias = Callable[[Channel, Metadata, float | None], Awaitable[T]]

_MEMBER_LIST = "/etcdserverpb.Cluster/MemberList"
_STATUS = "/etcdserverpb.Maintenance/Status"
_STATUS_REQUEST = pb.StatusRequest().SerializeToString()
_NO_OPTIONS = CallOptions()
#: The time limit for a member's response to a status request.
_STATUS_TIMEOUT_S = 2.0
#: The maximum number of new tokens requested for one call.
_TOKENS_MAX = 4
#: The pause after a login that an unanswered call has caused. The server may only be overloaded, and logins are costly.
_REPLACEMENT_PAUSE_S = 10.0
#: The minimum time limit for that login, because the client's own timeout may be too short for any login.
_REPLACEMENT_TIMEOUT_S = 30.0


class _TimedOut(Exception):
    """A wait exceeded the call's timeout."""


class CachedReads(Protocol):
    """A cache for reads of single keys; see trimaran_host/shared/read_cache.py."""

    def look_up(self, key: bytes) -> tuple[int, KeyValue | None] | int:
        """A tuple with the key's current state; or a counter, to pass to `keep` after reading the key."""

    def keep(self, key: bytes, counter: int, kv: KeyValue | None) -> None: ...


class RemoteCaller:
    """Sends calls to the endpoints, with logins and retries.

    `unreachable_after_s`: how long a call keeps trying while no endpoint can be reached.
    `login_timeout_s` limits the login of a call that has no time limit itself, such as a snapshot.
    """

    is_in_loop = True

    def __init__(
        self,
        endpoints: Iterable[ServerEndpoint],
        settings: ChannelSettings,
        tokens: ClientToken,
        tasks: Starter,
        random: Random,
        *,
        metadata: Metadata = (),
        probe_interval_s: float,
        unreachable_after_s: float,
        login_timeout_s: float | None = None,
    ) -> None:
        self._login_timeout_s = login_timeout_s
        self.tasks = tasks
        self.random = random
        self.tokens = tokens
        self.lives = Lives()
        self.cache: CachedReads | None = None
        #: Says why the store does not serve, if the client can tell; otherwise "".
        self.find_outage: Callable[[], str] = lambda: ""
        #: Whether the program has called `set_endpoints`.
        self.has_own_endpoints = False
        #: Whether it belongs to a shared store, whose endpoint cannot change.
        self.stays_with_host = False
        #: Whether calls avoid a member without a leader even before its status is known; see leader_need.py.
        self.seeks_leader = False
        self._closed = False
        self._login_lock = anyio.Lock()
        self._is_replacing_token = False
        self._own_loop = OwnLoop()
        self._metadata = metadata
        self._visited: dict[str, Channel] = {}
        self.unreachable_after_s = unreachable_after_s
        self.balancer = Balancer(settings, tasks, random, probe_interval_s, self.status)
        self.cluster_check = ClusterCheck(self.balancer, tasks, self._cluster_id)
        self.balancer.set_endpoints(endpoints)
        self.balancer.start_probing()

    def check(self) -> None:
        """Raises ClientClosed once closed; RuntimeError in another event loop."""
        if self._closed:
            raise ClientClosed
        self._own_loop.check()

    def close(self) -> None:
        self._closed = True
        for channel in self._visited.values():
            channel.close()
        self.balancer.close()

    def timed_out(self, text: str) -> Deadline:
        return Deadline(with_outage(text, self.find_outage()))

    def explained(self, error: ApiError) -> ApiError:
        """Add the reason for an outage as a note, because programs may match the text of a member's error."""
        if error.code is errors.StatusCode.UNAVAILABLE and (reason := self.find_outage()):
            error.add_note(reason)
        return error

    def metadata(self, *, require_leader: bool, is_login: bool = False) -> Metadata:
        """Build a call's metadata. The login itself (`is_login`) is sent without the token."""
        found = (*self._metadata, *self.tokens.metadata(is_login=is_login))
        return (*found, HAS_LEADER) if require_leader else found

    # -- calls; the first three implement route.Route

    async def checkpoint(self) -> None:
        self.check()
        await anyio.lowlevel.checkpoint()

    async def in_loop(self, call: Callable[..., Coroutine[Any, Any, T]], *args: Any) -> T:
        return await call(*args)

    async def unary(
        self,
        path: str,
        request: bytes,
        options: CallOptions = _NO_OPTIONS,
        *,
        read_only: bool = False,
        endpoint: str | None = None,
        response_bytes_max: int = 0,
    ) -> bytes:
        """Make a unary call. `read_only`: the request only reads, although its RPC can write. Raises ApiError."""
        read_only = read_only or path in READ_ONLY

        def send(channel: Channel, metadata: Metadata, timeout_s: float | None) -> Awaitable[bytes]:
            return channel.unary(path, request, metadata, timeout_s, response_bytes_max, read_only=read_only)

        return await _Attempts(self, path, send, options, read_only, request=request).run(endpoint)

    async def attempt(
        self,
        path: str,
        operation: Operation[T],
        options: CallOptions = _NO_OPTIONS,
        *,
        read_only: bool = False,
        endpoint: str | None = None,
    ) -> T:
        """Run any operation as an attempt at `path`, without a time limit for it; retried like a unary call.

        Raises ApiError.
        """
        attempts = _Attempts(self, path, operation, options, read_only or path in READ_ONLY)
        with anyio.move_on_after(attempts.timeout_s):
            return await attempts.run(endpoint)
        raise attempts.timed_out()

    async def status(self, channel: Channel) -> pb.StatusResponse:
        """The status of one member. Raises ApiError: DeadlineExceeded if it does not respond in time."""
        with anyio.move_on_after(_STATUS_TIMEOUT_S):
            # A user who may not ask for the status still learns that the member has no leader.
            metadata = self.metadata(require_leader=True)
            response = await channel.unary(_STATUS, _STATUS_REQUEST, metadata, _STATUS_TIMEOUT_S, read_only=True)
            status = pb.StatusResponse.FromString(response)
            self.cluster_check.note_status(status.header.cluster_id)
            return status
        raise errors.DeadlineExceeded(f"{channel.endpoint.url} did not send its status within {_STATUS_TIMEOUT_S:g} s")

    async def _cluster_id(self, channel: Channel) -> int:
        """Read the cluster ID from the member list: unlike the status, etcd lets any user see it. Raises ApiError."""

        async def ask() -> int:
            response = await channel.unary(_MEMBER_LIST, b"", self.metadata(require_leader=True), read_only=True)
            return pb.MemberListResponse.FromString(response).header.cluster_id

        try:
            return await ask()
        except STALE_TOKEN:  # another cluster may have issued it
            if not self.tokens.has_user:
                raise
        await self.renew_token_at(channel)
        return await ask()

    async def renew_token(self, refused: str) -> None:
        """Get a token other than `refused`, unless another task has. Raises ApiError: AuthFailed if the password is wrong."""
        async with self._login_lock:
            if self.tokens.missing or self.tokens.current == refused:
                await self.tokens.log_in(self._authenticate)

    async def renew_token_in_time(self, refused: str) -> None:
        """As `renew_token`, but raises Deadline after `login_timeout_s`: without a quorum, a login never completes."""
        with anyio.move_on_after(self._login_timeout_s):
            return await self.renew_token(refused)
        raise Deadline(f"{AUTHENTICATE} took longer than {self._login_timeout_s:g} s; a login needs a quorum")

    def note_unanswered(self) -> None:
        """A call has timed out or was cancelled. If its token may be the cause, replace that in the background."""
        if self.tokens.may_be_ignored:
            self.replace_token_soon(self.tokens.current)

    def replace_token_soon(self, old: str) -> None:
        if not (self._is_replacing_token or self._closed):
            self._is_replacing_token = True
            self.tasks.start_soon(self._replace_token, old)

    async def _replace_token(self, old: str) -> None:
        """Log in again if the token is still `old`. Calls do not wait for this, because the member may hang."""
        try:
            if self.tokens.current == old:
                with anyio.fail_after(max(self._login_timeout_s or 0, _REPLACEMENT_TIMEOUT_S)):
                    await self.tokens.log_in(self._authenticate)
        except (ApiError, ClientClosed, TimeoutError) as error:
            LOG.info("the login after an unanswered call has failed: %r", error)
        await anyio.sleep(_REPLACEMENT_PAUSE_S)
        self._is_replacing_token = False

    async def renew_token_at(self, channel: Channel) -> None:
        """One attempt, over a connection that is known to work. Raises ApiError."""

        async def authenticate(name: str, password: str) -> str:
            request = pb.AuthenticateRequest(name=name, password=password).SerializeToString()
            response = await channel.unary(AUTHENTICATE, request, self.metadata(require_leader=False, is_login=True))
            return str(pb.AuthenticateResponse.FromString(response).token)

        await self.tokens.log_in(authenticate)

    async def _authenticate(self, name: str, password: str) -> str:
        request = pb.AuthenticateRequest(name=name, password=password).SerializeToString()

        def send(channel: Channel, metadata: Metadata, timeout_s: float | None) -> Awaitable[bytes]:
            return channel.unary(AUTHENTICATE, request, metadata, timeout_s)

        attempts = _Attempts(self, AUTHENTICATE, send, _NO_OPTIONS, True, request=request, is_login=True)
        return str(pb.AuthenticateResponse.FromString(await attempts.run(None)).token)

    # -- streams

    async def open(
        self, path: str, *, require_leader: bool, metadata: Metadata = ()
    ) -> tuple[Subchannel, ChannelStream]:
        """Open a stream at the next connected endpoint; the caller handles its later errors. Raises ApiError."""
        if self.tokens.missing:
            await self.renew_token(self.tokens.current)
        sub = await self.balancer.pick()
        try:
            return sub, await sub.channel.open(path, (*self.metadata(require_leader=require_leader), *metadata))
        except ApiError as error:
            self.balancer.report(sub, error)
            raise

    def channel_to(self, url: str) -> Channel:
        """The connection to an endpoint, which need not be one of the client's.

        Raises ValueError for an invalid URL.
        """
        endpoint = parse_endpoint(url, requires_tls=self.balancer.settings.requires_tls)
        sub = self.balancer.find(endpoint.url)
        if sub is not None:
            return sub.channel
        if endpoint.url not in self._visited:
            self._visited[endpoint.url] = self.balancer.channel(endpoint)
        return self._visited[endpoint.url]


class _Attempts(Generic[T]):
    """One call with all its attempts. The waits between attempts are limited here; an attempt must limit itself."""

    __slots__ = (
        "_backoff",
        "_caller",
        "_ends_at",
        "_in_flight",
        "_is_login",
        "_last",
        "_leader_need",
        "_leaderless",
        "_operation",
        "_options",
        "_path",
        "_read_only",
        "_request",
        "_tokens_refused",
        "_unreachable_since",
        "timeout_s",
    )

    def __init__(
        self,
        caller: RemoteCaller,
        path: str,
        operation: Operation[T],
        options: CallOptions,
        read_only: bool,
        *,
        request: bytes = b"",
        is_login: bool = False,
    ) -> None:
        self._caller = caller
        self._path = path
        self._operation = operation
        self._options = options
        self._read_only = read_only
        self._request = request
        self._is_login = is_login
        self._leader_need = LeaderNeed.NONE
        #: The endpoints that have refused this call because they had no leader.
        self._leaderless: tuple[Subchannel, ...] = ()
        now = SYSTEM.monotonic()
        timeout_s = min(inf if options.timeout_s is None else options.timeout_s, max(CALL_DEADLINE.get() - now, 0.0))
        self.timeout_s = timeout_s
        self._ends_at = None if timeout_s == inf else now + timeout_s
        self._tokens_refused = 0
        #: An attempt has started and not finished. If the call times out now, the request may have been applied.
        self._in_flight = False
        self._last: ApiError | None = None
        self._backoff: Backoff | None = None
        self._unreachable_since: float | None = None

    def timed_out(self) -> ApiError:
        if isinstance(self._last, NotSent) and not self._in_flight:
            return self._last
        last = f"; the last error was: {self._last}" if self._last is not None else ""
        return self._caller.timed_out(f"{self._path} took longer than {round(self.timeout_s, 3):g} s{last}")

    async def run(self, url: str | None) -> T:
        """Call the next endpoint, or only `url`."""
        try:
            return await self._run(url)
        except _TimedOut:
            self._caller.note_unanswered()
            raise self.timed_out() from None
        except GeneratorExit:  # the event loop may be gone
            raise
        except BaseException:
            if self._in_flight:
                self._caller.note_unanswered()
            raise

    async def _run(self, url: str | None) -> T:
        balancer = self._caller.balancer
        alone = None if url is None else self._caller.channel_to(url)
        if self._caller.seeks_leader and url is None and len(balancer.endpoints) > 1:
            self._leader_need = leader_need(self._path, self._request)
        tried: set[Subchannel] = set()
        while True:
            self._caller.check()
            if self._caller.cluster_check.is_due and url is None and not self._is_login:
                await self._within(self._caller.cluster_check.run())
            sub, channel = None, alone
            try:
                if self._caller.tokens.missing and not self._is_login:
                    await self._log_in(self._caller.tokens.current)
                if channel is None:
                    sub = balancer.pick_now(tried)
                    if sub is None:
                        sub = await self._within(balancer.pick(tried))
                    channel = sub.channel
            except NotSent as error:
                await self._wait_for_anyone(error)
                continue
            token = self._caller.tokens.current
            try:
                return await self._try(channel)
            except ApiError as error:
                if sub is not None:
                    balancer.report(sub, error)
                    self._note_refusal(sub, error)
                await self._handle_error(error, token)
                if isinstance(error, NotSent) and sub is None:
                    await self._wait_for_anyone(error)
                    continue
            self._unreachable_since = None
            if sub is not None:
                tried.add(sub)
            if sub is None or balancer.all_tried(tried):
                self._check_final(alone=sub is None)
                tried.clear()
                await self._pause()

    def _note_refusal(self, sub: Subchannel, error: ApiError) -> None:
        """A call that only prefers a leader stops asking for one when no endpoint is left that may have one."""
        if self._leader_need is not LeaderNeed.PREFERRED:
            return
        if isinstance(error, errors.NoLeader | errors.NotSupportedForLearner):
            self._leaderless += (sub,)
        if self._caller.balancer.reaches_only(self._leaderless):
            self._leader_need = LeaderNeed.NONE

    async def _try(self, channel: Channel) -> T:
        require_leader = self._options.require_leader or self._leader_need is not LeaderNeed.NONE
        metadata = self._caller.metadata(require_leader=require_leader, is_login=self._is_login)
        metadata = (*metadata, *CALL_METADATA.get())
        left_s = None if self._ends_at is None else max(self._ends_at - SYSTEM.monotonic(), 0.001)
        if detachment := DETACHMENT.get():
            detachment.check()
            left_s = left_s and detachment.patience_s(left_s)
        self._in_flight = True
        try:
            response = await self._operation(channel, metadata, left_s)
        except ApiError:
            self._in_flight = False
            raise
        return response

    async def _handle_error(self, error: ApiError, token: str) -> None:
        """Prepare to retry the call after `error`, or raise if it must not be retried."""
        adjust_retry_safe(error, self._path)
        has_user = self._caller.tokens.has_user and not self._is_login
        verdict = classify_error(
            error, read_only=self._read_only, has_user=has_user, persistent=self._path in PERSISTENT_STREAMS
        )
        if verdict is RetryVerdict.RAISE:
            if error.code is errors.StatusCode.DEADLINE_EXCEEDED and self._ends_at is not None:
                self._in_flight = True  # the server may still be working on it
                raise self.timed_out() from error  # the server knows the time limit, and noticed it first
            raise self._caller.explained(error)
        self._last = error
        if verdict is RetryVerdict.NEW_TOKEN:
            await self._new_token(token, error)

    def _check_final(self, *, alone: bool) -> None:
        if self._last is not None and is_final(self._last, alone=alone, require_leader=self._options.require_leader):
            raise self._caller.explained(self._last)

    async def _new_token(self, refused: str, error: ApiError) -> None:
        """Replace a refused token. Backs off from the second one on and eventually gives up, to avoid a flood."""
        self._tokens_refused += 1
        if self._tokens_refused > _TOKENS_MAX:
            raise error
        if self._tokens_refused > 1:
            await self._pause()
        try:
            await self._log_in(refused)
        except ApiError as failed:
            raise failed from error

    async def _log_in(self, refused: str) -> None:
        cancelled = anyio.get_cancelled_exc_class()
        try:
            if self._ends_at is None:
                await self._caller.renew_token_in_time(refused)
            else:
                await self._within(self._caller.renew_token(refused))
        except (_TimedOut, cancelled):  # every later call may be too short for a login too
            self._caller.replace_token_soon(refused)
            raise

    async def _wait_for_anyone(self, error: ApiError) -> None:
        """No endpoint could be reached: keep trying for a while, then raise."""
        now = anyio.current_time()
        if self._unreachable_since is None:
            self._unreachable_since = now
        self._last = error
        if now - self._unreachable_since >= self._caller.unreachable_after_s:
            raise error
        await self._pause()

    async def _pause(self) -> None:
        if self._backoff is None:
            self._backoff = retry_backoff(self._caller.random)
        await self._within(anyio.sleep(self._backoff.next_wait()))

    async def _within(self, wait: Awaitable[R]) -> R:
        """Await `wait` within the call's deadline. Raises _TimedOut."""
        if self._ends_at is None:
            return await wait
        with anyio.move_on_after(self._ends_at - SYSTEM.monotonic()):
            return await wait
        raise _TimedOut

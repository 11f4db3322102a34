"""The first attempt at each call of a short command, on the calling thread. Importing an event loop would cost far more.

It never retries or waits, and stays with one member. Whenever caller.py would do more, it raises NeedsLoop, and the command
starts again with that. So a command may make reads here, and then at most one write.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from trimaran.api import messages as pb
from trimaran.api.errors import ApiError, DeadlineExceeded, StatusCode
from trimaran.clock import monotonic
from trimaran_client.process.system import SYSTEM
from trimaran_client.process.without_loop import NeedsLoop
from trimaran_client.remote.endpoint import parse_endpoint
from trimaran_client.remote.leader_need import HAS_LEADER, LeaderNeed, leader_need
from trimaran_client.remote.settings import ChannelSettings
from trimaran_client.remote.thread_connection import ThreadConnection
from trimaran_client.remote.thread_dialling import dial_here
from trimaran_client.remote.tokens import AUTHENTICATE, ClientToken
from trimaran_client.remote.unary import FirstResponse, UnaryResponse

_KEEP_ALIVE: Final = "/etcdserverpb.Lease/LeaseKeepAlive"


class FirstAttempts:
    """Has the `call` of a backend. After `prepare`, each of those endpoints may be called from a thread of its own."""

    def __init__(self, urls: Sequence[str], settings: ChannelSettings, tokens: ClientToken, timeout_s: float) -> None:
        # In a fixed order, a member that hangs would fail every repetition of the command too.
        self._urls = SYSTEM.random.sample(urls, len(urls))
        self._settings = settings
        self._tokens = tokens
        self._timeout_s = timeout_s
        self._connections: dict[str, ThreadConnection | None] = {}

    async def prepare(self, urls: Iterable[str]) -> None:
        """Connect to each, and log in. Raises NeedsLoop if that fails, so that the error is shown for each endpoint."""
        for url in urls:
            self._connection(url)
        try:
            await self._log_in()
        except ApiError as error:
            raise NeedsLoop from error

    async def call(self, path: str, request: bytes, *, endpoint: str | None = None) -> bytes:
        """Raises ApiError, NeedsLoop."""
        ends_at = monotonic() + self._timeout_s
        connection = self._connection(endpoint)
        await self._log_in()
        return self._send(connection, path, request, ends_at, is_any_member=endpoint is None)

    def close(self) -> None:
        for connection in filter(None, self._connections.values()):
            connection.socket.end()

    def _connection(self, url: str | None) -> ThreadConnection:
        """To that endpoint, or else to the first that accepts one."""
        for each in self._urls if url is None else [url]:
            if each not in self._connections:
                self._connections[each] = dial_here(parse_endpoint(each), self._settings)
            if connection := self._connections[each]:
                return connection
        raise NeedsLoop

    async def _log_in(self) -> None:
        if self._tokens.missing:
            await self._tokens.log_in(self._authenticate)

    async def _authenticate(self, name: str, password: str) -> str:
        request = pb.AuthenticateRequest(name=name, password=password).SerializeToString()
        connection = self._connection(None)
        response = self._send(connection, AUTHENTICATE, request, monotonic() + self._timeout_s, is_any_member=True)
        return pb.AuthenticateResponse.FromString(response).token

    def _send(
        self, connection: ThreadConnection, path: str, request: bytes, ends_at: float, *, is_any_member: bool
    ) -> bytes:
        if not connection.is_reusable or monotonic() >= ends_at:
            raise NeedsLoop
        metadata = self._tokens.metadata(is_login=path == AUTHENTICATE)
        if is_any_member and len(self._urls) > 1 and leader_need(path, request) is not LeaderNeed.NONE:
            metadata = (*metadata, HAS_LEADER)
        kind = FirstResponse if path == _KEEP_ALIVE else UnaryResponse
        outcome = connection.call(path, request, metadata, ends_at, kind)
        if isinstance(outcome, bytes):
            return outcome
        if outcome.code is StatusCode.DEADLINE_EXCEEDED:
            raise DeadlineExceeded(f"{path} took longer than {round(self._timeout_s, 3):g} s") from outcome
        raise outcome if self._is_final(outcome, path) else NeedsLoop

    def _is_final(self, error: ApiError, path: str) -> bool:
        from trimaran_client.remote import retrying  # only now, because it loads the table of all RPCs

        retrying.adjust_retry_safe(error, path)
        verdict = retrying.classify_error(
            error,
            read_only=path in retrying.READ_ONLY,
            has_user=self._tokens.has_user and path != AUTHENTICATE,
            persistent=path in retrying.PERSISTENT_STREAMS,
        )
        return verdict is retrying.RetryVerdict.RAISE

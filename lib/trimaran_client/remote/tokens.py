"""A user's token: requested when first needed, shared by all calls, and renewed when a server rejects it.

Invariants: calls share one request for a token; the password leaves this object only in that request.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable

import anyio

from trimaran.api.errors import AuthNotEnabled
from trimaran_client.system import SYSTEM

#: Random letters, and the log index of the login. Source: etcd server/auth/simple_token.go (behaviour).
_ETCD_SIMPLE = re.compile(r"[A-Za-z]+\.\d+")


class ClientToken:
    """`current` is "" if there is no token: no user, auth is disabled, or none was needed yet."""

    def __init__(self, user: str, password: str, token: str = "") -> None:
        self.current = token
        self._user = user
        self._password = password
        self._known = not user
        self._given_at = float("-inf")
        self._lock = anyio.Lock()

    def __repr__(self) -> str:
        return f"<Tokens of {self._user or 'nobody'}>"

    @property
    def has_user(self) -> bool:
        return bool(self._user)

    @property
    def age_s(self) -> float:
        """The age of the token; infinite if it was not requested by this object."""
        return SYSTEM.monotonic() - self._given_at

    @property
    def may_be_ignored(self) -> bool:
        """Whether a new login could end a silence: a restored etcd waits for the log index in an old simple token."""
        return self.has_user and _ETCD_SIMPLE.fullmatch(self.current) is not None

    @property
    def missing(self) -> bool:
        """Whether `renew` must be called before the next request."""
        return not self._known

    async def renew(self, refused: str, authenticate: Callable[[str, str], Awaitable[str]]) -> None:
        """Get a token other than `refused`, unless another task already has. Raises the errors of `authenticate`."""
        async with self._lock:
            if self._known and self.current != refused:
                return
            await self.log_in(authenticate)

    async def log_in(self, authenticate: Callable[[str, str], Awaitable[str]]) -> None:
        """Like `renew`, without waiting for other requests, whose connection may be dead."""
        try:
            self.current = await authenticate(self._user, self._password)
        except AuthNotEnabled:
            self.current = ""
        self._known = True
        self._given_at = SYSTEM.monotonic()

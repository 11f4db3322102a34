"""A user's token: requested when first needed, shared by all calls, and renewed when a server rejects it.

Invariant: the password leaves this object only in the request for a token.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable

from trimaran.api.errors import AuthNotEnabled
from trimaran_client.process.system import SYSTEM
from trimaran_h2.requests import Metadata

AUTHENTICATE = "/etcdserverpb.Auth/Authenticate"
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

    def __repr__(self) -> str:
        return f"<Tokens of {self._user or 'nobody'}>"

    @property
    def has_user(self) -> bool:
        return bool(self._user)

    def metadata(self, *, is_login: bool) -> Metadata:
        """What identifies the caller. The login itself is sent without the token."""
        # Without this field, a shared store would take the caller for its own program.
        user = (("trimaran-has-user", "true"),) if self._user else ()
        return (*user, ("token", self.current)) if self.current and not is_login else user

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
        """Whether `log_in` must be called before the next request."""
        return not self._known

    async def log_in(self, authenticate: Callable[[str, str], Awaitable[str]]) -> None:
        """Get a new token. Raises the errors of `authenticate`."""
        try:
            self.current = await authenticate(self._user, self._password)
        except AuthNotEnabled:
            self.current = ""
        self._known = True
        self._given_at = SYSTEM.monotonic()

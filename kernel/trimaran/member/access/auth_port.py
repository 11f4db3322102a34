"""The interface between a member and its auth plugins: passwords, tokens and connection identities.

The runtime implements it. Slow operations call back later, on the member's thread. Nothing here is replicated.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from trimaran.api.call import Call
from trimaran.api.errors import ApiError, StatusCode, StatusError


class NotChecked(ApiError):
    """A password was compared with nothing, so its attempt is not a failure. The client gets `error`."""

    def __init__(self, error: ApiError) -> None:
        super().__init__(error.text)
        self.error = error

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.error,)


class AuthPort(Protocol):
    """Attributes:
    tokens_survive: a token stays valid after changes of users, roles or permissions.
    tokens_local: only the member that issued a token knows it, so the others must be notified (`adopt`).
    passwords_elsewhere: users without a stored hash can have a password outside trimaran.
    """

    tokens_survive: bool
    tokens_local: bool
    passwords_elsewhere: bool

    def hash(self, password: bytes, done: Callable[[bytes | ApiError], None], /) -> None:
        """Hash a password for storage."""
        ...

    def verify(
        self,
        user: str,
        kept: bytes | None,
        password: bytes,
        done: Callable[[bool | ApiError], None],
        is_cancelled: Callable[[], bool] = ...,
        /,
    ) -> None:
        """Whether the password matches the hash `kept`. An empty `kept` means that the password is elsewhere.

        None, for a user who cannot sign in or does not exist, gives False, after as much work as others.
        `is_cancelled` is called just before the work.
        """
        ...

    def issue(self, user: str, revision: int, /) -> str: ...

    def adopt(self, token: str, user: str, revision: int, /) -> None:
        """Accept a token that another member issued."""
        ...

    def resolve(self, token: str, /) -> tuple[str, int] | None:
        """The user of a token, and the auth revision it was issued at; None for an unknown or expired token."""
        ...

    def resolve_local(self, token: str, /) -> tuple[str, int] | None:
        """Like `resolve`, but only for tokens that other members may adopt."""
        ...

    def identify(self, call: Call, /) -> str | None:
        """The user that the connection itself proves (such as by a client certificate), or None."""
        ...

    def groups_of_token(self, token: str, /) -> frozenset[str]:
        """For a token that `resolve` has just accepted."""
        ...

    def groups_of_caller(self, call: Call, /) -> frozenset[str]:
        """For a call that `identify` has just identified."""
        ...

    def forget(self, user: str, /) -> None:
        """Make every token of the user void."""
        ...

    def forget_all(self) -> None: ...


class NoProviders:
    """Used without auth plugins: sign-ins and new passwords are refused. `why` is a readable reason."""

    tokens_survive = False
    tokens_local = False
    passwords_elsewhere = False

    def __init__(self, why: str = "this member was started without auth plugins") -> None:
        self._error = StatusError(StatusCode.FAILED_PRECONDITION, f"trimaran: no passwords can be checked: {why}")

    def hash(self, _password: bytes, done: Callable[[bytes | ApiError], None]) -> None:
        done(self._error)

    def verify(
        self, _user: str, _kept: bytes | None, _password: bytes, done: Callable[[bool | ApiError], None], *_: object
    ) -> None:
        done(self._error)

    def issue(self, _user: str, _revision: int) -> str:
        raise self._error

    def adopt(self, _token: str, _user: str, _revision: int) -> None:
        """Does nothing: there are no tokens."""

    def resolve(self, _token: str) -> tuple[str, int] | None:
        return None

    def resolve_local(self, _token: str) -> tuple[str, int] | None:
        return None

    def identify(self, _call: Call) -> str | None:
        return None

    def groups_of_token(self, _token: str) -> frozenset[str]:
        return frozenset()

    def groups_of_caller(self, _call: Call) -> frozenset[str]:
        return frozenset()

    def forget(self, _user: str) -> None:
        """Does nothing: there are no tokens."""

    def forget_all(self) -> None:
        """Does nothing: there are no tokens."""

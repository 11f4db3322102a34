"""The auth plugin interface: authentication, that is, which user makes a request, and in which groups.

Start with `AuthPlugin`, which has an example, or with `trimaran plugin new auth NAME`.

What that user may do is decided by authorizers: see trimaran.hooks.policy. Authentication may depend on this member's
files and on other systems, and may take time. So plugins do it before anything goes into the log.

A plugin provides one or more of these:

* **passwords**: hashes passwords for storage, and checks passwords against the hashes;
* **passwords of users**: checks the passwords of users that are kept elsewhere, in a file, or by LDAP or PAM;
* **tokens**: issues a token after a successful password check, and recognises it in later requests;
* **callers**: finds the user by the connection alone, for example by a certificate.

Tokens and callers can also report the user's groups, by implementing `TokenGroups` or `CallerGroups`.

Errors. An `open_*` raises `AuthError` for options that it cannot use (such as a missing key file), before the member
serves clients. Bad credentials are never an error of the plugin: for a wrong password it returns False, for a forged,
expired or unknown token None. Passwords and tokens must never appear in an error, a log line or a repr.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple, Protocol, Self, runtime_checkable

from trimaran.failures import StartupError
from trimaran.hooks.log import Logger
from trimaran.metrics.family import Family

#: Version of this interface. A plugin declares the version it was written for; any other is refused when it is loaded.
AUTH_API_VERSION = 1


class AuthError(StartupError):
    """An auth plugin cannot work with its options.

    The text names the option, the value (unless secret) and the next step.
    """


class Passwords(Protocol):
    """Password hashes. Every method may block. The kernel calls them on a bounded number of its own threads, several at
    a time, never on the loop's thread.
    """

    def hash(self, password: bytes) -> bytes:
        """Hash a password for storage, including all that `verify` needs (algorithm, parameters, salt).

        At most 1 KiB.
        """
        ...

    def verify(self, kept: bytes, password: bytes) -> bool:
        """Whether the password matches the hash `kept`. False also if this plugin cannot read `kept`.

        `kept` may come from another member or plugin, or be made to use too much memory and time: limit the cost. The
        call must take equally long for right and wrong passwords, and for an unreadable `kept`. For unknown users the
        kernel passes `decoy`, so that the time does not show which users exist.
        """
        ...

    @property
    def decoy(self) -> bytes:
        """A hash that matches no password and costs as much as the current ones from `hash`."""
        ...


class UserPasswords(Protocol):
    """Passwords that are kept outside trimaran. Called like `Passwords`, on the same threads; may block for seconds.

    The kernel asks about users that were added without a password (`user add --no-password`). Passwords that trimaran
    stores are still checked by `Passwords`, and are never shown to this plugin.
    """

    def verify_user(self, user: str, password: bytes) -> bool:
        """Whether this is the user's password, which is UTF-8 and never empty.

        Names are case-sensitive. The name may be anything, including one that trimaran does not know.
        The call must take equally long for right and wrong passwords, and for unknown users. Raises AuthError if
        the password cannot be checked now; its text is logged, and the client is asked to retry later.
        """
        ...


class Bearer(NamedTuple):
    """The user of a token, and the auth revision at which it was issued."""

    user: str
    auth_revision: int


class Tokens(Protocol):
    """Tokens. Called on the loop's thread for every request with a token: must be fast, and never block.

    Attributes:
        survives_revisions: whether a token stays valid after changes of users, roles or permissions (`simple`), or its
            user must get a new one (`jwt`, which keeps no record of its tokens).
    """

    survives_revisions: bool

    def issue(self, user: str, auth_revision: int) -> str:
        """Issue a token: printable ASCII without spaces, at most 8 KiB.

        Raises AuthError if this member cannot issue tokens: it has only public keys, or another system issues them.
        """
        ...

    def resolve(self, token: str) -> Bearer | None:
        """The token's user; None for a token that is forged, expired, revoked or malformed.

        Also None for a good token that was made for another service. The string may be anything.
        """
        ...

    def forget(self, user: str) -> None:
        """Revoke this user's tokens as far as possible: the password has changed, or the user was deleted."""
        ...

    def forget_all(self) -> None:
        """Like `forget`, for all users: auth was enabled or disabled."""
        ...


@runtime_checkable
class LocalTokens(Tokens, Protocol):
    """Tokens that only the issuing member knows. The kernel sends them to the other members over their links, so that
    clients can use them at any member. A member that has missed a token asks the others for it, if it consists of
    at most 256 ASCII letters, digits, hyphens and underscores.
    """

    def adopt(self, token: str, user: str, auth_revision: int) -> None:
        """Accept a token issued by the same plugin on another member."""
        ...


@runtime_checkable
class StampedTokens(Protocol):
    """An optional method of `Tokens` that rely on the auth revision, which a restore sets back."""

    def use_stamps(self, stamp_of: Callable[[str], str]) -> None:
        """Receive the function that gives a user's stamp. Called once, before any token is issued or resolved.

        A user's stamp is a short text that is not secret, and is the same on all members. It changes with the user's
        password, and at a restore. Put it into each token, and do not accept the token once the stamp differs.
        """
        ...


@runtime_checkable
class TokenGroups(Protocol):
    """An optional method of `Tokens`."""

    def groups_of_token(self, token: str) -> frozenset[str]:
        """The groups of the token's user. Called for every request, right after `resolve` has accepted the token.

        Return a cached set: authorizers recognize the same object faster than an equal one.
        """
        ...


@runtime_checkable
class PendingTokens(Protocol):
    """An optional method of `Tokens` that fetch keys or verdicts in the background."""

    def is_pending(self, token: str) -> bool:
        """Whether the token that `resolve` has just refused may yet prove valid. Its client is then asked to retry."""
        ...


class CertificateName(str):
    """The common name of a verified client certificate, with its subject's O and OU attributes."""

    organizations: tuple[str, ...]
    units: tuple[str, ...]

    def __new__(cls, common_name: str, organizations: Iterable[str] = (), units: Iterable[str] = ()) -> Self:
        name = super().__new__(cls, common_name)
        name.organizations = tuple(organizations)
        name.units = tuple(units)
        return name


class Caller(NamedTuple):
    """What is known about a client without a token.

    `peer` is its address, usually host:port, and `metadata` has the request's headers.
    `common_name` is from a verified certificate. It is a `CertificateName` if the frontend reports O and OU.
    """

    peer: str
    common_name: str
    metadata: Mapping[str, str]


class Callers(Protocol):
    """Finds users by their connection.

    Called on the loop's thread for requests without a token: must be fast, never block.
    """

    def identify(self, caller: Caller) -> str | None:
        """The user's name, which need not exist; None if this plugin does not know the caller."""
        ...


@runtime_checkable
class CallerGroups(Protocol):
    """An optional method of `Callers`."""

    def groups_of_caller(self, caller: Caller) -> frozenset[str]:
        """The caller's groups. Called for every request, right after `identify` has found a user: cache the set."""
        ...


@dataclass(frozen=True, slots=True)
class AuthOptions:
    """The kernel's settings for an auth plugin. `options` is the plugin's own table, as an `options_type` object.

    `now` is a monotonic clock in seconds, `unix_time` the time of day; both may be called at any time. `token_ttl_s` is
    `--auth-token-ttl`.

    Attributes:
        add_metrics: adds counters and gauges to /metrics. The function that it is given runs on the member's thread.
        on_close: runs a job on a thread when the member has stopped, or failed to start.
    """

    data_dir: Path
    log: Logger
    now: Callable[[], float]
    unix_time: Callable[[], float]
    token_ttl_s: float = 300.0
    options: Any = None
    add_metrics: Callable[[Callable[[], Iterable[Family]]], None] = field(
        default=lambda _collect: None, compare=False, repr=False
    )
    on_close: Callable[[Callable[[], None]], None] = field(default=lambda _job: None, compare=False, repr=False)


@dataclass(frozen=True, slots=True)
class AuthPlugin:
    """What the hook `trimaran_auth` returns: the plugin's name, and a function for each way in which it identifies users.

    This one takes the user from a client certificate such as "ada@example.org":

    >>> from trimaran.hooks import hookimpl
    >>> from trimaran.hooks.auth import AuthPlugin
    >>> class Staff:
    ...     def identify(self, caller):
    ...         user, _, domain = caller.common_name.partition("@")
    ...         return user if domain == "example.org" else None
    >>> @hookimpl
    ... def trimaran_auth():
    ...     return AuthPlugin("staff", "users from certificates", open_callers=lambda options: Staff())
    >>> trimaran.open_node_blocking(data_dir="data", auth_callers=[trimaran_auth()]).close()

    Each `open_` function takes AuthOptions, and raises AuthError if it cannot work with them. Those
    that you omit are None.

    Attributes:
        name: what the flags below select. `summary` is its line in `trimaran plugins`.
        open_passwords: returns Passwords, which hashes the passwords that trimaran stores
            (`--auth-passwords`).
        open_user_passwords: returns UserPasswords, which checks passwords that are kept elsewhere
            (`--auth-passwords`).
        open_tokens: returns Tokens, which turns a request's token into a user (`--auth-token`).
        open_callers: returns Callers, which finds the user of a request without a token
            (`--auth-callers`).
        options_type: a dataclass with the plugin's options, which arrive as `options.options`. By
            default, it has none.
        issues_tokens: False if its tokens come from elsewhere. Then clients can also sign in with a
            password: the kernel issues tokens of the plugin `simple` to them, and accepts both.
    """

    name: str
    summary: str
    open_passwords: Callable[[AuthOptions], Passwords] | None = None
    open_tokens: Callable[[AuthOptions], Tokens] | None = None
    open_callers: Callable[[AuthOptions], Callers] | None = None
    options_type: type | None = None
    api_version: int = field(default=AUTH_API_VERSION)
    open_user_passwords: Callable[[AuthOptions], UserPasswords] | None = None
    issues_tokens: bool = True

"""The interfaces of authorizers, admission checks and observers. Every request passes them in this order:

    authenticate -> authorize -> admit -> read or propose -> respond -> observe

They run on the member that receives the request, never when an entry is applied. So members with different plugins
cannot diverge, and a change of rules is not ordered with the writes in flight.

Each action of a request goes to the authorizers in their configured order, and the first opinion counts. The request is
allowed if all its actions are. An action about which no authorizer has an opinion is denied.

Errors. If an authorizer or an admission check raises, times out or returns a value of the wrong type, the request is
denied and `policy_plugin_failed` is logged. An exception from `open` aborts startup, and its message is reported.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from trimaran.api.keyrange import KeyRange
from trimaran.api.policy import Action as Action
from trimaran.api.policy import AdmissionCheck as AdmissionCheck
from trimaran.api.policy import Admit as Admit
from trimaran.api.policy import Authorize as Authorize
from trimaran.api.policy import Authorizer as Authorizer
from trimaran.api.policy import Change as Change
from trimaran.api.policy import Decision as Decision
from trimaran.api.policy import Delay as Delay
from trimaran.api.policy import Event as Event
from trimaran.api.policy import Explanation as Explanation
from trimaran.api.policy import Observer as Observer
from trimaran.api.policy import Outcome as Outcome
from trimaran.api.policy import Principal as Principal
from trimaran.api.policy import Put as Put
from trimaran.api.policy import Record as Record
from trimaran.api.policy import Request as Request
from trimaran.api.policy import Verb as Verb
from trimaran.api.policy import allow as allow
from trimaran.api.policy import deny as deny
from trimaran.hooks.log import Logger
from trimaran.member.access.results import checked_admission as checked_admission
from trimaran.member.access.results import checked_opinion as checked_opinion
from trimaran.metrics.family import Family as Family
from trimaran.metrics.family import counter as counter
from trimaran.metrics.family import gauge as gauge

#: Version of these interfaces. A plugin declares the version it was written for; any other is refused when it is loaded.
POLICY_API_VERSION = 1


class StoreView(Protocol):
    """The member's applied state, which may lag behind the cluster's. Only for inline functions."""

    @property
    def auth_enabled(self) -> bool:
        """Whether `auth enable` is in effect."""
        ...

    def count(self, key: bytes, range_end: bytes = b"") -> int:
        """The number of keys in a range."""
        ...

    def has_lease(self, lease: int) -> bool:
        """Whether a lease with this ID exists."""
        ...

    def allows(self, user: str, action: Action) -> bool:
        """Whether the user exists, and its roles allow the action."""
        ...

    def roles_of(self, user: str) -> Sequence[str] | None:
        """None if there is no such user."""
        ...

    def ranges_of(self, role: str, *, write: bool) -> Sequence[KeyRange]:
        """The keys that a role may write, or read."""
        ...

    def permits(self, user: str, key: bytes, range_end: bytes, *, write: bool) -> bool:
        """Whether the user's roles together allow the whole range."""
        ...


class PolicyContext(Protocol):
    """What the member offers to a plugin. `options` is the plugin's own table, as an `options_type` object.

    An authorizer `follows_stored_roles` if it comes after `rbac`, so that it cannot deny what those roles allow.
    """

    options: Any
    log: Logger
    store: StoreView
    follows_stored_roles: bool

    def now(self) -> float:
        """A monotonic clock, in seconds."""
        ...

    def rules_changed(self, switch: Callable[[], None] | None = None) -> None:
        """Drop cached decisions and authorize open watches again. Callable from any thread; does not wait.

        `switch` should put the new rules in place. It runs on the member's thread, so that no event is delivered
        between the change and the check.
        """
        ...

    def report_rules(self, digest: str) -> None:
        """Identify the current rules, as by a short hash. Members warn if theirs differ. Callable from any thread."""
        ...

    def every(self, seconds: float, job: Callable[[], None]) -> None:
        """Run `job` on a thread at this interval until the member stops. Call this in `open`. Exceptions are logged."""
        ...

    def on_close(self, job: Callable[[], None]) -> None:
        """Run `job` on a thread when the member has stopped, or failed to start."""
        ...

    def add_metrics(self, collect: Callable[[], Iterable[Family]]) -> None:
        """Add to /metrics. `collect` runs on the member's thread."""
        ...


@dataclass(frozen=True, slots=True)
class AuthorizerPlugin:
    """The declaration of an authorizer. `open` is called once for each member, before it has loaded its data."""

    name: str
    summary: str
    open: Callable[[PolicyContext], Authorize | Authorizer]
    options_type: type | None = None
    api_version: int = POLICY_API_VERSION


@dataclass(frozen=True, slots=True)
class AdmissionPlugin:
    """The declaration of an admission check. A check accepts or rejects a request; it cannot change it."""

    name: str
    summary: str
    open: Callable[[PolicyContext], Admit | AdmissionCheck]
    options_type: type | None = None
    api_version: int = POLICY_API_VERSION


@dataclass(frozen=True, slots=True)
class ObserverPlugin:
    """The declaration of an observer."""

    name: str
    summary: str
    open: Callable[[PolicyContext], Record | Observer]
    options_type: type | None = None
    api_version: int = POLICY_API_VERSION

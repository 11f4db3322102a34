"""The frontend plugin interface: serves a member's methods to clients.

A frontend turns requests on its sockets into `Call`s (trimaran.api.call) and starts the member's methods with them, on
the member's trio thread, which no call may hold for 50 ms. It may translate messages, but does not check their contents.

A call is started only when its request is complete; a path without a method gets UNIMPLEMENTED. The frontend itself
must limit invalid clients, incomplete requests and floods, so that other clients are not affected.

Errors. `open` raises `FrontendError` for an address that cannot be served, with the address and the reason. If a method
raises, it has a bug: only its own call ends with an error.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Protocol

from trimaran.api.call import Method
from trimaran.failures import StartupError
from trimaran.hooks.log import Logger as Logger
from trimaran.hooks.log import QuietLog as QuietLog
from trimaran.hooks.pages import Pages
from trimaran.member.base.quota import FairQuota as FairQuota
from trimaran.member.base.request_trace import RequestTrace as RequestTrace
from trimaran.member.base.request_trace import RequestTraces as RequestTraces
from trimaran.metrics.family import Family

#: Version of this interface. A plugin declares the version it was written for; any other is refused when it is loaded.
FRONTEND_API_VERSION = 1


class FrontendError(StartupError):
    """A frontend cannot serve with its settings. The text names the address, the reason and the next step."""


#: Settings that contain a password. Their values are hidden when a configuration or a command line is shown.
SECRET_SETTINGS = ("discovery-password", "discovery-user", "order-option", "plugin-option")


class Condition(NamedTuple):
    """The member's condition, for probes.

    `alarms` are unique names from the API; `stopped` is the reason, or "" if it runs. `write_problem` says why
    its writes do not commit, or is "". While it `is_repairing`, it serves no requests, but should not be restarted.
    """

    alarms: Sequence[str] = ()
    has_leader: bool = True
    is_learner: bool = False
    stopped: str = ""
    write_problem: str = ""
    is_repairing: bool = False


class Served(Protocol):
    """The member, as a frontend sees it.

    Attributes:
        max_request_bytes: the largest request that the member accepts. As in etcd, a frontend allows 512 KiB more for
            the encoding.
    """

    methods: Mapping[str, Method]
    max_request_bytes: int
    log: Logger

    def client(self, peer: str, *, token: str = "", common_name: str = "") -> AbstractAsyncContextManager[Any]:
        """Open a `trimaran.client.Client` that acts as the caller at the address `peer`, until the block ends.

        The member verifies `token`, but trusts `common_name`: pass only the name in a certificate that you have verified
        against `trusted_ca_file`. Without credentials, the caller is anonymous.
        """
        ...

    def at_turn_end(self, flush: Callable[[], None]) -> None:
        """Register `flush`, which is called when the member has produced responses outside the frontend's own calls."""
        ...

    def with_turn(self, work: Callable[[], None]) -> None:
        """Run `work`, which starts calls, and immediately afterwards the member's turn that they need.

        Without this, the turn runs later in the loop. Useful if `work` has read everything that was available.
        """
        ...

    def version(self) -> Mapping[str, str]:
        """The response to GET /version."""
        ...

    def raft_status(self) -> Mapping[str, Any]:
        """The state of the member's Raft, as in etcd's /debug/vars."""
        ...

    def health(self) -> tuple[bool, str]:
        """Whether the member can serve, and if not, the reason: a short form of `condition`."""
        ...

    def condition(self) -> Condition:
        """The values for probes, besides the result of a test read."""
        ...

    def figures(self) -> Sequence[Family]:
        """All current metrics. Takes about a millisecond."""
        ...

    def follow(self) -> RequestTraces:
        """Start request tracing.

        It records the stages of calls that are started while `current` is set, in ns since the epoch.
        """
        ...


class Frontend(Protocol):
    """A frontend with its listeners open. It may also have `open_connections()`; see hooks/activity.py.

    An optional `auth_changed()` is called before changed users, roles or rules are used. It must not block or raise.
    """

    #: The URLs it listens on, with the actual ports.
    urls: Sequence[str]

    async def serve(self) -> None:
        """Serve clients until cancelled."""
        ...

    async def drain(self) -> None:
        """Accept no more clients, tell the connected ones to go elsewhere, and let calls in progress end, for a limited
        time.
        """
        ...

    def close(self) -> None:
        """Close the listeners if they are still open: `serve` may never have run."""
        ...


@dataclass(frozen=True, slots=True)
class TlsFiles:
    """Paths of PEM files. `client_cert_auth` refuses clients without a certificate signed by `trusted_ca_file`.

    With `client_cert_optional`, a frontend may also accept clients without any. The member refuses their calls unless
    they have a token, but the frontend must protect what it serves itself.
    """

    cert_file: str = ""
    key_file: str = ""
    trusted_ca_file: str = ""
    client_cert_auth: bool = False
    client_cert_optional: bool = False


@dataclass(frozen=True, slots=True)
class FrontendOptions:
    """The kernel's settings for a frontend. `options` is the plugin's own table, as an `options_type` object.

    `pages` are for frontends with HTTP. Calls from these pages use the `methods` of the last one.
    `advertised_urls` are the member's `advertise_client_urls`.
    """

    urls: Sequence[str]
    tls: TlsFiles = TlsFiles()
    options: Any = None
    pages: Sequence[Pages] = ()
    advertised_urls: Sequence[str] = ()


@dataclass(frozen=True, slots=True)
class FrontendPlugin:
    """The declaration of a frontend plugin. `open` binds the listeners and returns immediately; `serve` then accepts on
    them.

    `check` raises the FrontendErrors of `open`, and leaves nothing open. It is called before a new member makes any
    lasting decision. So after an error about a port or a certificate, the start can be repeated with other settings.
    """

    name: str
    summary: str
    open: Callable[[Served, FrontendOptions], Frontend]
    options_type: type | None = None
    api_version: int = field(default=FRONTEND_API_VERSION)
    check: Callable[[FrontendOptions], None] | None = None

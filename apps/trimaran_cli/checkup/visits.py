"""Asks one client URL what etcd's API reveals about its member. Failures are results, except for a wrong password.

A login needs a quorum. If it times out, all later calls are made without it: /metrics never needs one.
Source: etcd server/etcdserver/api/v3rpc/maintenance.go (Status lists the alarms among its errors).
"""

from __future__ import annotations

import re
import ssl
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from typing import Final

import trio

from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.api.errors import ApiError
from trimaran_cli.checkup import probes
from trimaran_cli.ctl.calls import call
from trimaran_cli.ctl.denials import profile_step
from trimaran_cli.ctl.failures import text_of
from trimaran_cli.ctl.flags import Settings
from trimaran_cli.ctl.session import connected
from trimaran_client.remote.backend import RemoteBackend
from trimaran_client.remote.certificates import client_context
from trimaran_client.remote.connecting import RemoteClient, connect
from trimaran_client.remote.failures import ConnectionLost, NotSent
from trimaran_diagnostics.checkup import readings
from trimaran_diagnostics.checkup.facts import Alarm, Certificate, Reading

#: After a failed Status, /metrics gets this long in addition to the dial timeout.
_GRACE_S: Final = 0.5
#: A member that has no quorum for a login may also wait for one before it refuses a call without a login.
_WITHOUT_LOGIN_S: Final = 1.0
_ID: Final = re.compile("[0-9a-f]{1,16}")
_ALARM: Final = re.compile(r"(?:memberID:(\d{1,20}) +)?alarm:(\w+)", re.ASCII)


@dataclass(slots=True)
class Visit:
    """What one URL reported. `reading` is None if neither Status nor /metrics responded. IDs are 0 if unknown.

    `peers` tells for other members, by ID, whether this one is connected to them. `alarms` is None if unknown.
    `has_timed_out` and `is_denied` refer to Status, and `refusal` is its reason for refusing writes.
    """

    url: str
    member_id: int = 0
    cluster_id: int = 0
    reading: Reading | None = None
    peers: dict[int, bool] = field(default_factory=dict)
    alarms: list[Alarm] | None = None
    refusal: str = ""
    status_error: str = ""
    has_timed_out: bool = False
    is_denied: bool = False
    metrics_error: str = ""


def reason_of(error: ApiError) -> str:
    """Describe the error without its URL."""
    return error.reason if isinstance(error, NotSent | ConnectionLost) else text_of(error)


class Visitor:
    """Queries members. Make one with `visiting`. `client` has the user's credentials."""

    def __init__(self, settings: Settings, client: RemoteClient, login_error: str) -> None:
        self.client = client
        self._settings = settings
        self._login_error = login_error
        self._context = _context(settings)
        self._unverified = _context(replace(settings, insecure_skip_tls_verify=True))

    def why(self, error: ApiError) -> str:
        """The reason for a failed call, and the remedy if that is a login."""
        if isinstance(error, errors.UserEmpty | errors.PermissionDenied):
            return self._login_error or f"{reason_of(error)}; {profile_step(error) or 'run this as an administrator'}"
        return (isinstance(error, errors.DeadlineExceeded) and self._login_error) or reason_of(error)

    async def visit(self, url: str, *, with_status: bool = True) -> Visit:
        visit, began = Visit(url, metrics_error="no response in time"), trio.current_time()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._scrape, visit)
            status = await self._status(visit) if with_status else None
            if status is None and visit.reading is None and not visit.is_denied:  # it may hang: do not wait much longer
                nursery.cancel_scope.deadline = began + self._settings.dial_timeout + _GRACE_S
        if status is not None:
            if visit.reading is not None and visit.member_id != status.header.member_id:  # a proxy or load balancer
                visit.reading, visit.peers, visit.metrics_error = None, {}, "another member responded"
            visit.member_id, visit.cluster_id = status.header.member_id, status.header.cluster_id
            visit.reading = visit.reading or readings.from_status(status, trio.current_time())
            visit.alarms = [Alarm(int(each[1] or 0), each[2]) for each in map(_ALARM.search, status.errors) if each]
            visit.refusal = readings.refusal_in(status)
        return visit

    async def _status(self, visit: Visit) -> pb.StatusResponse | None:
        try:
            return await call(
                self.client, "Maintenance/Status", pb.StatusRequest(), pb.StatusResponse, endpoint=visit.url
            )
        except ApiError as error:
            visit.status_error, visit.has_timed_out = self.why(error), isinstance(error, errors.DeadlineExceeded)
            visit.is_denied = isinstance(error, errors.UserEmpty | errors.PermissionDenied)
        except ValueError as error:  # a member's URL that this client does not support
            visit.status_error = str(error)
        return None

    async def _scrape(self, visit: Visit) -> None:
        try:
            metrics, clock = await probes.scrape(visit.url, self._context, self._settings.command_timeout)
        except probes.ProbeFailed as error:
            visit.metrics_error = str(error)
            return
        visit.metrics_error = ""
        member_time = time.time() + (clock.offset_s if clock else 0)
        visit.reading = replace(readings.from_metrics(metrics, trio.current_time(), member_time), clock=clock)
        visit.member_id = _id(metrics.label("etcd_server_id", "server_id"))
        links = metrics.samples("etcd_network_active_peers")
        visit.peers = {_id(labels.get("Remote", "")): value > 0 for labels, value in links}

    async def allows_anonymous(self, url: str, key: bytes) -> bool:
        """Whether a caller without a token or certificate can read the key. Raises ApiError if that stays unknown."""
        request = pb.RangeRequest(key=key, serializable=True, count_only=True)
        # Opened only now, because a member that requires certificates logs a warning for each of its connections.
        nameless = replace(self._settings.at(url), user="", password="", auth_jwt_token="", cert="", key="")
        try:
            async with client_for(nameless) as stranger:
                await call(stranger, "KV/Range", request, pb.RangeResponse, endpoint=url)
        except (errors.UserEmpty, errors.PermissionDenied):
            return False
        except (NotSent, ConnectionLost):
            if self._settings.cert and url.startswith("https:"):  # the same URL accepts the user's certificate
                return False
            raise
        return True

    async def certificate(self, url: str) -> Certificate:
        """Fetch the certificate that `url` presents. Raises ProbeFailed."""
        return await probes.presented_certificate(url, self._unverified, self._settings.dial_timeout)


@asynccontextmanager
async def visiting(settings: Settings, client: RemoteClient) -> AsyncIterator[Visitor]:
    """Log in if possible, and yield a Visitor. `client` is from `client_for(settings)`. Raises AuthFailed."""
    nameless = replace(settings, user="", password="", auth_jwt_token="")
    hurried = replace(nameless, command_timeout=min(settings.command_timeout, _WITHOUT_LOGIN_S))
    async with client_for(hurried) as without_login:
        login_error = await _log_in(client)
        yield Visitor(settings, without_login if login_error else client, login_error)


def client_for(settings: Settings) -> connect:
    """A client that always has the TLS settings: members may advertise https although the endpoints use http.

    Raises ValueError or OSError for invalid endpoints and files.
    """
    return connected(settings, tls=_context(settings))


def _context(settings: Settings) -> ssl.SSLContext:
    files = (settings.cacert or None, settings.cert or None, settings.key or None)
    return client_context(*files, verify=not settings.insecure_skip_tls_verify)


async def _log_in(client: RemoteClient) -> str:
    """Log in if necessary. Returns why that is impossible now, or ""."""
    assert isinstance(client.backend, RemoteBackend)
    caller = client.backend.caller
    try:
        if caller.tokens.missing:
            await caller.renew_token_in_time(caller.tokens.current)
    except errors.AuthFailed:
        raise
    except ApiError as error:
        is_late = isinstance(error, errors.DeadlineExceeded)
        return "the login timed out; it needs a quorum" if is_late else f"the login failed: {reason_of(error)}"
    return ""


def _id(text: str) -> int:
    return int(text, 16) if _ID.fullmatch(text) else 0

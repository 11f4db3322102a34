"""`connect`: opens a client of a remote cluster, for trio or asyncio."""

from __future__ import annotations

import ssl
from collections.abc import Iterable, Mapping, Sequence
from copy import copy
from dataclasses import replace
from datetime import timedelta
from typing import Self

import anyio

from trimaran.api import errors
from trimaran.api.errors import ApiError
from trimaran_client.calls.backend import CallOptions
from trimaran_client.client import Client
from trimaran_client.data.durations import seconds
from trimaran_client.life.closed import ClientClosed
from trimaran_client.life.tasks import Tasks
from trimaran_client.life.timeouts import TIMEOUT_S
from trimaran_client.opening import Opening, prepare_loop
from trimaran_client.process.system import SYSTEM
from trimaran_client.remote.backend import RemoteBackend
from trimaran_client.remote.caller import RemoteCaller
from trimaran_client.remote.certificates import CertificateFiles
from trimaran_client.remote.endpoint import ServerEndpoint, parse_endpoint
from trimaran_client.remote.renewals import RemoteRenewals
from trimaran_client.remote.reopening import Reopening
from trimaran_client.remote.settings import ChannelSettings
from trimaran_client.remote.tokens import ClientToken
from trimaran_client.remote.visits import Visits
from trimaran_client.remote.watches import Watches
from trimaran_support.tls_files import FilePath

#: The oldest etcd version with every API that this client uses: learners, progress on request.
OLDEST_VERSION = (3, 4)
_MIB = 1024 * 1024
#: Why a shared store's client keeps its endpoint.
STAYS_WITH_HOST = (
    "a shared store's client stays with its host, which it must be able to replace: to reach other members, use connect"
)


class OldCluster(ApiError):
    """`reject_old_cluster` is set, and an endpoint runs an etcd version older than 3.4."""

    code = errors.StatusCode.FAILED_PRECONDITION
    retry_safe = True


class RemoteClient(Client):
    """A client of the cluster at the given endpoints."""

    def __init__(self, caller: RemoteCaller, backend: RemoteBackend) -> None:
        super().__init__(backend)
        self._caller = caller
        self._reopening = backend.reopening
        self._first_endpoints = backend.endpoints

    def _shown_name(self) -> str:
        return ",".join(self.endpoints or self._first_endpoints)  # a closed client has none

    async def aclose(self) -> None:
        """Close a client that was opened with `await`. In a forked child, close only the child's own connections."""
        if self._reopening and self._reopening.owner.is_ancestor:
            await self._caller.lives.here().close()
            await self._reopening.close()
        else:
            await super().aclose()

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The URLs that calls are sent to, round-robin."""
        return self.backend.endpoints

    @property
    def passed_over(self) -> Mapping[str, str]:
        """Endpoints that are currently skipped, as {URL: reason}."""
        return self._caller.balancer.passed_over

    def set_endpoints(self, endpoints: str | Iterable[str]) -> None:
        """Use these endpoints from now on. Running calls finish; watches and leases move.

        Raises ValueError as `connect` does, and RuntimeError for a shared store.
        """
        self._move_to(endpoints)
        self._caller.has_own_endpoints = True

    def _move_to(self, endpoints: str | Iterable[str]) -> None:
        self._check_may_move()
        parsed = parse_endpoints(endpoints, requires_tls=self._caller.balancer.settings.requires_tls)
        if self._reopening and self._reopening.owner.is_ancestor:
            self._reopening.endpoints = {endpoint.url: endpoint for endpoint in parsed}
        else:
            self._caller.balancer.set_endpoints(parsed)

    async def sync(self) -> tuple[str, ...]:
        """Use the cluster's current voting members as endpoints; returns their client URLs.

        Learners are left out, and so are members without client URLs, which have not started. A client with TLS options
        leaves out http:// URLs. If no URL remains, the endpoints do not change. Raises RuntimeError for a shared store.
        """
        self._check_may_move()
        members = await self.cluster.members()
        urls = [url for member in members if not member.is_learner for url in member.client_urls]
        if self._caller.balancer.settings.requires_tls:
            urls = [url for url in urls if not url.lower().startswith("http://")]
        if urls:
            self._move_to(urls)
        return tuple(urls)

    def _check_may_move(self) -> None:
        if self._caller.stays_with_host:
            raise RuntimeError(STAYS_WITH_HOST)


def parse_endpoints(endpoints: str | Iterable[str], *, requires_tls: bool = False) -> list[ServerEndpoint]:
    """Parse one URL, several separated by commas, or a list of either. Raises ValueError if there is none."""
    texts = [endpoints] if isinstance(endpoints, str) else list(endpoints)
    urls = [text.strip() for each in texts for text in each.split(",") if text.strip()]
    found = [parse_endpoint(url, requires_tls=requires_tls) for url in urls]
    if not found:
        raise ValueError(f"no endpoint in {endpoints!r}; pass a URL such as http://127.0.0.1:2379")
    return found


class connect(Opening[RemoteClient]):  # noqa: N801  # used as a function: `async with connect(...) as client`
    """Connect to trimaran or etcd servers. `connect_blocking` is for plain code, and `connect` for asyncio or trio.

    >>> with trimaran.connect_blocking("http://127.0.0.1:2379") as client:
    ...     client.put("greeting", b"hello").revision
    2

    With `connect`, use `async with`, or `client = await trimaran.connect(...)` and later
    `await client.aclose()`. A blocking client without a `with` block is open until `client.close()`.

    Opening does not wait for a server. If none can be reached, calls fail after `dial_timeout_s`. A
    failed call raises the ApiError for etcd's error; its `retry_safe` is true if the call was
    definitely not applied.

    Args:
        endpoints: URLs ("http://host:2379", "https://...", "unix:///path"), or "host:2379";
            several as a list or separated by commas. Each gets one connection, and calls are sent to
            them in turn, from a random start. A path such as "./data" is a data directory that another process has open with
            `open_store` or `trimaran serve`.
        user, password: the user to log in as. The token is requested when needed, and renewed when a
            server rejects it.
        token: an existing token (for example a JWT), instead of user and password.
        ca_file, cert_file, key_file, verify: for https. Without `ca_file`, the system's CAs are
            trusted; `verify=False` trusts any server. If the files change, the next connection uses the
            new ones.
        tls: an `ssl.SSLContext`, instead of those four. With any of the five, "host:2379" means https, and
            an http:// endpoint is an error.
        timeout_s: the time limit for one call with all its retries; None for no limit. Does not apply
            to watches and kept-alive leases. `client.using(timeout_s=...)` returns the same client with
            another limit. In a call without a limit, such as a snapshot, this one still applies to the
            login.
        require_leader: calls fail with NoLeader if the responding member has no leader.
        dial_timeout_s: the time limit for opening a connection, and for calls while no endpoint can be
            reached.
        keepalive_interval_s, keepalive_timeout_s: a connection that has been silent for the interval is
            pinged, during a call or before the next one. It is replaced if the reply takes longer than
            the timeout. etcd closes connections that are pinged more often than every 5 s.
        probe_interval_s: the interval between status checks of the members, if there are several.
        auto_sync_interval_s: the interval between calls of `sync`; None for never.
        send_bytes_max, receive_bytes_max: the maximum size of one message.
        gzip: compress requests, if the server supports it. Compressed responses are always accepted.
        reject_old_cluster: raise OldCluster on entering if an endpoint runs an etcd version older than
            3.4.
        metadata: additional headers for every call.

    Raises ValueError for invalid arguments.
    """

    #: Whether the TLS options apply only to the endpoints that ask for TLS.
    _allows_http = False

    def __init__(
        self,
        endpoints: str | Iterable[str] = "http://127.0.0.1:2379",
        *,
        user: str = "",
        password: str = "",
        token: str = "",
        ca_file: FilePath | None = None,
        cert_file: FilePath | None = None,
        key_file: FilePath | None = None,
        verify: bool = True,
        tls: ssl.SSLContext | None = None,
        timeout_s: float | timedelta | None = TIMEOUT_S,
        require_leader: bool = False,
        dial_timeout_s: float | timedelta = 5.0,
        keepalive_interval_s: float | timedelta = 6.0,
        keepalive_timeout_s: float | timedelta = 4.0,
        probe_interval_s: float | timedelta = 5.0,
        auto_sync_interval_s: float | timedelta | None = None,
        send_bytes_max: int = 2 * _MIB,
        receive_bytes_max: int = 2**31 - 1,
        gzip: bool = False,
        reject_old_cluster: bool = False,
        metadata: Sequence[tuple[str, str]] = (),
    ) -> None:
        timeout_s = seconds(timeout_s)
        dial_timeout_s = seconds(dial_timeout_s)
        keepalive_interval_s = seconds(keepalive_interval_s)
        keepalive_timeout_s = seconds(keepalive_timeout_s)
        probe_interval_s = seconds(probe_interval_s)
        auto_sync_interval_s = seconds(auto_sync_interval_s)
        for name, value in {
            "dial_timeout_s": dial_timeout_s,
            "keepalive_interval_s": keepalive_interval_s,
            "keepalive_timeout_s": keepalive_timeout_s,
            "probe_interval_s": probe_interval_s,
            "send_bytes_max": send_bytes_max,
            "receive_bytes_max": receive_bytes_max,
            "timeout_s": 1 if timeout_s is None else timeout_s,
            "auto_sync_interval_s": 1 if auto_sync_interval_s is None else auto_sync_interval_s,
        }.items():
            if not value > 0:
                raise ValueError(f"{name} must be positive, got {value}")
        if token and user:
            raise ValueError(f"token and user {user!r} are mutually exclusive: pass only one")
        if password and not user:
            raise ValueError("password requires user")
        certificates = CertificateFiles(ca_file, cert_file, key_file, verify=verify)
        requires_tls = not self._allows_http and (tls is not None or not certificates.is_default)
        self._endpoints = parse_endpoints(endpoints, requires_tls=requires_tls)
        if tls is None and any(endpoint.secure for endpoint in self._endpoints):
            certificates.context()  # report invalid files now
        self._settings = ChannelSettings(
            tls=tls,
            certificates=certificates,
            requires_tls=requires_tls,
            dial_timeout_s=dial_timeout_s,
            keepalive_interval_s=keepalive_interval_s,
            keepalive_timeout_s=keepalive_timeout_s,
            send_bytes_max=send_bytes_max,
            receive_bytes_max=receive_bytes_max,
            gzip=gzip,
        )
        self._credentials = (user, password, token)
        self._options = CallOptions(timeout_s, require_leader)
        self._metadata = tuple(metadata)
        self._probe_interval_s = probe_interval_s
        self._auto_sync_interval_s = auto_sync_interval_s
        self._reject_old_cluster = reject_old_cluster
        self._tasks: Tasks | None = None

    def for_child(self) -> Self:
        """For a forked child: the same arguments and the open client's current endpoints, ready to be entered."""
        child = copy(self)
        child._tasks, child._endpoints = None, self._caller.balancer.resolved_endpoints
        return child

    async def __aenter__(self) -> RemoteClient:
        if self._tasks is not None:
            raise RuntimeError("a client can be entered only once; call connect again")
        prepare_loop()
        self._tasks, self._reopening = Tasks(), Reopening(self.for_child)
        self._visits = Visits()
        self._caller = RemoteCaller(
            self._endpoints,
            replace(self._settings, after_dial=self._after_dial),
            ClientToken(*self._credentials),
            self._tasks,
            SYSTEM.random,
            metadata=self._metadata,
            probe_interval_s=self._probe_interval_s,
            unreachable_after_s=self._settings.dial_timeout_s,
            login_timeout_s=self._options.timeout_s,
        )
        self._watches = Watches(self._caller)
        self._renewals = RemoteRenewals(self._caller)
        backend = RemoteBackend(self._caller, self._watches, self._renewals, self._options, self._reopening)
        client = RemoteClient(self._caller, backend)
        try:
            if self._reject_old_cluster:
                await reject_old(client)
        except BaseException:
            await self.__aexit__()
            raise
        if self._auto_sync_interval_s is not None:
            self._tasks.start_soon(_sync, client, self._auto_sync_interval_s)
        return client

    def _after_dial(self, endpoint: ServerEndpoint) -> None:
        self._visits.add(endpoint)

    async def __aexit__(self, *_: object) -> None:
        """An exception of the body is raised unchanged, not in a group, because no task in here ever raises."""
        assert self._tasks is not None
        self._reopening.is_closed = True
        if self._reopening.owner.is_ancestor:
            return
        try:
            await self._caller.lives.here().close()
        finally:
            self._watches.on_failed(ClientClosed())
            self._renewals.close()
            self._caller.close()
            try:
                await self._tasks.close()
            finally:
                self._visits.close()  # only now, because a dial that has just succeeded still adds its visit


class EtcdctlConnection(connect):
    """`connect` as etcd's tools do it: an http:// endpoint ignores the TLS options, which a shell may have for another."""

    _allows_http = True

    async def __aenter__(self) -> RemoteClient:
        client = await super().__aenter__()
        self._caller.seeks_leader = True
        return client


async def reject_old(client: RemoteClient) -> None:
    """Raises OldCluster if a reachable endpoint is too old; ApiError if no endpoint can be reached."""
    reached = False
    failure: ApiError | None = None
    for url in client.endpoints:
        try:
            status = await client.maintenance.status(endpoint=url)
        except ApiError as error:
            failure = error
            continue
        reached = True
        if version_of(status.version) < OLDEST_VERSION:
            oldest = ".".join(map(str, OLDEST_VERSION))
            raise OldCluster(f"{url} runs version {status.version}; the oldest accepted version is {oldest}")
    if not reached and failure is not None:
        raise failure


def version_of(text: str) -> tuple[int, int]:
    """(major, minor); (0, 0) if it is not a version."""
    parts = text.split(".")
    try:
        return int(parts[0]), int(parts[1])
    except (ValueError, IndexError):
        return 0, 0


async def _sync(client: RemoteClient, interval_s: float) -> None:
    while True:
        await anyio.sleep(interval_s)
        try:
            await client.sync()
        except ApiError:
            continue  # no member responded: keep the current endpoints

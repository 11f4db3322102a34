"""The configuration of a node: etcd's settings under etcd's names, and the plugins by name.

Plain values, checked once. This module does not know their origin (flags, environment, a file, an embedder's call).
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, fields
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from trimaran.api.checks import HOST_SCHEMES, PEER_SCHEMES
from trimaran.api.learner_policy import MANUAL, LearnerPolicy
from trimaran.failures import StartupError
from trimaran.hooks.auth import AuthPlugin
from trimaran.hooks.frontend import FrontendPlugin, TlsFiles
from trimaran.hooks.loader import TRANSPORT, installed
from trimaran.hooks.order import OrderPlugin
from trimaran.hooks.pages import PagesPlugin
from trimaran.hooks.policy import (
    AdmissionCheck,
    AdmissionPlugin,
    Admit,
    Authorize,
    Authorizer,
    AuthorizerPlugin,
    Observer,
    ObserverPlugin,
    Record,
)
from trimaran.hooks.services import ServicesPlugin
from trimaran.hooks.storage import StoragePlugin
from trimaran.hooks.tasks import Task, TaskFunction, TaskPlugin
from trimaran.hooks.transport import PeerTlsFiles, TransportPlugin
from trimaran.hooks.wrapper import WrapperPlugin
from trimaran.member.base.config import QUOTA_BYTES, AutoCompactionMode, MemberConfig, SharedSettings

#: The defaults of the settings that are passed on to the member, and their names here if they differ.
_MEMBER = MemberConfig()
_OWN_NAMES = {
    "heartbeat_s": "heartbeat_interval_s",
    "quota_bytes": "quota_backend_bytes",
    "progress_notify_s": "watch_progress_notify_interval_s",
    "catch_up_entries": "snapshot_catchup_entries",
    "learners_max": "max_learners",
    "peer_schemes": "_peer_schemes",
    "corrupt_check_s": "corrupt_check_time_s",
}

#: Values of `--initial-cluster-state`.
NEW = "new"
EXISTING = "existing"
AUTO = "auto"

DEFAULT_NAME = _MEMBER.name
DEFAULT_CLIENT_URL = "http://127.0.0.1:2379"
DEFAULT_PEER_URL = "http://localhost:2380"
DEFAULT_TOKEN = "etcd-cluster"  # noqa: S105 - the name etcd gives its clusters, not a secret

#: The default auth plugins: tokens, passwords, and callers (if clients must have certificates).
AUTH_TOKENS = "simple"
AUTH_PASSWORDS = "argon2"
AUTH_CALLERS = "certificate"
AUTH_TOKEN_TTL_S = 300.0
DEFAULT_SERVICES = ("concurrency", "health", "can_i", "diagnostics")
#: The default authorizer.
RBAC = "rbac"
#: The default pages plugin.
PAGES = "console"

#: A host name or an address. This finds values that a shell or a template has not filled in, such as ${POD_IP}.
_HOST = re.compile(r"[A-Za-z0-9._:%-]+")
#: Allowed schemes of client listeners, and those that need certificate files.
_CLIENT_SCHEMES = ("http", "https", "unix", "unixs")
_TLS_SCHEMES = ("https", "unixs")


class ConfigError(StartupError, ValueError):
    """An invalid setting. The text names the setting, its value and the correct form."""


@dataclass(frozen=True, slots=True)
class NodeConfig(SharedSettings):
    """One node. Durations are seconds, sizes bytes; most defaults are etcd's.

    `plugin_options` is {"storage.sqlite": {...}, "frontend.etcd": {...}}: one table per plugin.
    `auth_token` is a plugin's name, optionally followed by its options, as in etcd's `--auth-token`.
    `auth_callers` None: the default plugin if clients must have certificates, otherwise none.
    `listen_client_urls` empty: the first frontend is off. `listen_peer_urls` empty: no other member can join.
    """

    name: str = DEFAULT_NAME
    data_dir: Path = Path("default.trimaran")
    storage: str | StoragePlugin = "sqlite"
    log_storage: str | StoragePlugin = ""
    #: One or several. The first listens on `listen_client_urls`, and each other one on its option `listen_urls`.
    frontend: str | FrontendPlugin | Sequence[str | FrontendPlugin] = "etcd"
    #: Pages plugins that the frontend serves to browsers. Empty: no pages.
    pages: Sequence[str | PagesPlugin] = (PAGES,)
    listen_client_urls: Sequence[str] = (DEFAULT_CLIENT_URL,)
    advertise_client_urls: Sequence[str] = ()
    initial_advertise_peer_urls: Sequence[str] = (DEFAULT_PEER_URL,)
    initial_cluster: str = ""
    initial_cluster_state: str = NEW
    initial_cluster_token: str = DEFAULT_TOKEN
    listen_peer_urls: Sequence[str] = ()
    client_tls: TlsFiles = TlsFiles()
    peer_tls: PeerTlsFiles = PeerTlsFiles()
    #: Transport plugins that are not installed, by scheme.
    transports: Mapping[str, str | TransportPlugin] = field(default_factory=dict)
    heartbeat_interval_s: float = _MEMBER.heartbeat_s
    election_timeout_s: float = _MEMBER.election_s
    snapshot_count: int = _MEMBER.snapshot_count
    quota_backend_bytes: int = 0
    max_request_bytes: int = _MEMBER.max_request_bytes
    max_txn_ops: int = _MEMBER.max_txn_ops
    auto_compaction_mode: AutoCompactionMode = _MEMBER.auto_compaction_mode
    auto_compaction_retention: float = _MEMBER.auto_compaction_retention
    watch_progress_notify_interval_s: float = _MEMBER.progress_notify_s
    pre_vote: bool = True
    initial_election_tick_advance: bool = True
    strict_reconfig_check: bool = _MEMBER.strict_reconfig_check
    force_new_cluster: bool = False
    max_learners: int = _MEMBER.learners_max
    #: How this member behaves while it is a learner.
    learner_policy: LearnerPolicy = MANUAL
    corrupt_check_time_s: float = _MEMBER.corrupt_check_s
    initial_corrupt_check: bool = True
    auth_token: str | AuthPlugin = ""
    auth_token_ttl_s: float = AUTH_TOKEN_TTL_S
    auth_passwords: str | AuthPlugin = ""
    auth_callers: Sequence[str | AuthPlugin] | None = None
    plugin_options: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    #: The log's directory, if not in `data_dir`. Set at the first start.
    wal_dir: Path | None = None
    #: Whether the member signs its own certificates if none are configured, and their validity in years.
    auto_tls: bool = False
    peer_auto_tls: bool = False
    self_signed_cert_validity: int = 1
    #: What gives every member the same entries in the same order.
    order: str | OrderPlugin = "raft"
    #: Services plugins, whose RPCs the member serves in addition to those of `default_services`.
    services: Sequence[str | ServicesPlugin] = ()
    #: Without these, the member lacks parts of the etcd API, and reports a lower API level.
    default_services: Sequence[str | ServicesPlugin] = DEFAULT_SERVICES
    #: Authorizers in the order in which they are asked, admission checks and observers: names, declarations or functions.
    authorization: Sequence[str | AuthorizerPlugin | Authorizer | Authorize] = (RBAC,)
    admission: Sequence[str | AdmissionPlugin | AdmissionCheck | Admit] = ()
    observers: Sequence[str | ObserverPlugin | Observer | Record] = ()
    #: Wrappers of the stores and the shared log. The first is the closest to the kernel.
    wrappers: Sequence[str | WrapperPlugin] = ()
    #: While this member leads, it removes members that have been silent for this many seconds. 0: never.
    remove_dead_members_after: float = 0
    auto_defragment: bool = _MEMBER.auto_defragment
    auto_disarm_nospace: bool = _MEMBER.auto_disarm_nospace
    snapshot_catchup_entries: int = _MEMBER.catch_up_entries
    #: Background tasks: names, declarations or async functions.
    tasks: Sequence[str | TaskPlugin | TaskFunction | Task] = ()
    #: The memory for current values. 0: a quarter of the machine's or the container's. Negative: no limit.
    value_cache_bytes: int = 0
    #: Where a member over a shared log caches its state. None: in memory.
    state_cache_dir: Path | None = None
    #: Whether a member whose state is damaged replaces it with another member's. Otherwise it stops.
    auto_repair: bool = True
    #: Whether a member without an encrypting wrapper may join an encrypted cluster.
    allow_plaintext_join: bool = False
    #: The store has a task that reads its log, such as the backup, so a lone member keeps the entries that the task may
    #: still need. No setting changes this.
    has_log_reader: bool = False

    def __post_init__(self) -> None:
        if not self.authorization:
            raise ConfigError(f"--authorization is empty; name at least one authorizer, such as {RBAC}")
        _check_timers(self.heartbeat_interval_s, self.election_timeout_s)
        for setting, value in (
            ("snapshot-count", self.snapshot_count),
            ("max-request-bytes", self.max_request_bytes),
            ("max-txn-ops", self.max_txn_ops),
            ("max-learners", self.max_learners),
            ("self-signed-cert-validity", self.self_signed_cert_validity),
        ):
            if value <= 0:
                raise ConfigError(f"--{setting} is {value}; it must be positive")
        for setting, amount in (
            ("snapshot-catchup-entries", self.snapshot_catchup_entries),
            ("auto-compaction-retention", self.auto_compaction_retention),
            ("corrupt-check-time", self.corrupt_check_time_s),
            ("auth-stream-max-age", self.stream_max_age_s),
        ):
            if amount < 0:
                raise ConfigError(f"--{setting} is {amount}; it must not be negative")
        if self.auth_token_ttl_s <= 0:
            raise ConfigError(f"--auth-token-ttl is {self.auth_token_ttl_s:g} s; it must be positive")
        for url in self.listen_client_urls:
            _check_client_url(
                url, has_certificate=self.auto_tls or bool(self.client_tls.cert_file and self.client_tls.key_file)
            )
        if self.client_tls.client_cert_auth and not self.client_tls.trusted_ca_file:
            raise ConfigError("--client-cert-auth needs --trusted-ca-file: the CA that signs the clients' certificates")
        # Without a CA, no certificate is required anyway: a cluster's file may also open a directory.
        if (
            self.client_tls.client_cert_optional
            and self.client_tls.trusted_ca_file
            and not self.client_tls.client_cert_auth
        ):
            raise ConfigError(
                "--client-cert-optional needs --client-cert-auth, which makes a certificate name its user"
            )
        if self.initial_cluster_state not in (NEW, EXISTING, AUTO):
            raise ConfigError(
                f"--initial-cluster-state is {self.initial_cluster_state!r}; it must be {NEW}, {EXISTING} or {AUTO}"
            )
        if self.remove_dead_members_after and self.remove_dead_members_after < 5 * self.election_timeout_s:
            raise ConfigError(
                f"--remove-dead-members-after is {self.remove_dead_members_after:g} s; it must be 0 (never) or at least five "
                "election timeouts, and should be much longer than a restart takes"
            )
        for setting, urls in (
            ("listen-peer-urls", self.listen_peer_urls),
            ("initial-advertise-peer-urls", self.initial_advertise_peer_urls),
        ):
            for url in urls:
                self._check_peer_url(setting, url)
        for url in self.advertise_client_urls:
            _check_address("advertise-client-urls", url)
        for url in self.initial_advertise_peer_urls:
            _check_address("initial-advertise-peer-urls", url)
        members = self.initial_peer_urls()
        if len(members) > 1 and not self.listen_peer_urls:
            raise ConfigError(f"--initial-cluster names {len(members)} members, so --listen-peer-urls is required")

    @property
    def frontends(self) -> Sequence[str | FrontendPlugin]:
        return [self.frontend] if isinstance(self.frontend, str | FrontendPlugin) else self.frontend

    @property
    def order_options(self) -> Mapping[str, Any]:
        name = self.order if isinstance(self.order, str) else self.order.name
        return self.plugin_options.get(f"order.{name}", {})

    @property
    def clustered(self) -> bool:
        """Whether there are other members, or may be later."""
        return bool(self.listen_peer_urls) or self.initial_cluster_state != NEW

    @property
    def may_log_keys(self) -> bool:
        """Whether a log line may name a key. Any wrapper may be there to keep the keys off the disk."""
        return not self.wrappers

    @property
    def has_network(self) -> bool:
        """Whether it may have clients on other machines, directly or through present or former members."""
        return bool(self.listen_client_urls) or len(self.frontends) > 1 or self.clustered or self.force_new_cluster

    def initial_peer_urls(self) -> dict[str, list[str]]:
        """`initial_cluster` parsed: {member name: its peer URLs}. Raises ConfigError if it is malformed."""
        if not self.initial_cluster:
            return {self.name: list(self.initial_advertise_peer_urls)}
        members: dict[str, list[str]] = {}
        for part in filter(None, map(str.strip, self.initial_cluster.split(","))):
            name, equals, url = part.partition("=")
            if not (name and equals and url):
                raise ConfigError(f"--initial-cluster has {part!r}; write name=peer-url, separated by commas")
            members.setdefault(name, []).append(url)
        for name, urls in members.items():
            for url in urls:
                self._check_peer_url(f"initial-cluster, at {name},", url)
        return members

    @property
    def _peer_schemes(self) -> frozenset[str]:
        return PEER_SCHEMES.union(self.transports, (point.name for point in installed(TRANSPORT)))

    def _check_peer_url(self, setting: str, url: str) -> None:
        scheme, _, rest = url.partition("://")
        # Looking up installed transports takes 20 ms, which the usual schemes do not need.
        if not rest or (scheme not in PEER_SCHEMES and scheme not in self._peer_schemes):
            raise ConfigError(
                f"--{setting} has {url!r}; write scheme://host:port, where the scheme names a peer transport: http (or tcp), "
                "https (or tls), nacl, unix, or one in --transports"
            )
        if "/" in rest.removesuffix("/") and scheme in HOST_SCHEMES:
            raise ConfigError(f"--{setting} has {url!r}, with a path: write only scheme://host:port")

    @property
    def election_ticks(self) -> int:
        return round(self.election_timeout_s / self.heartbeat_interval_s)

    def member(self) -> MemberConfig:
        names = (each.name for each in fields(MemberConfig))
        values = {name: getattr(self, _OWN_NAMES.get(name, name)) for name in names}
        values["quota_bytes"] = values["quota_bytes"] or QUOTA_BYTES  # as in etcd; a negative number means none
        return MemberConfig(**values)


def _check_timers(heartbeat_s: float, election_s: float) -> None:
    if heartbeat_s <= 0:
        raise ConfigError(f"--heartbeat-interval is {heartbeat_s * 1000:g} ms; it must be positive")
    if election_s < 5 * heartbeat_s:
        raise ConfigError(
            f"--election-timeout is {election_s * 1000:g} ms, less than five heartbeats of {heartbeat_s * 1000:g} ms: "
            "raise it, or a lost heartbeat or two will depose a healthy leader"
        )
    if election_s > 50:
        raise ConfigError(f"--election-timeout is {election_s * 1000:g} ms; the maximum is 50000, as in etcd")


def _check_address(setting: str, url: str) -> None:
    """Check the host and port syntax of an advertised URL, which other members and clients must be able to reach."""
    try:
        parts = urlsplit(url)
        has_port = (parts.port or 0) >= 0  # or ValueError
        leads = has_port and (parts.scheme.startswith("unix") or bool(_HOST.fullmatch(parts.hostname or "")))
    except ValueError:  # the port is not a number
        leads = False
    if not leads:
        raise ConfigError(
            f"--{setting} has {url!r}, which cannot be reached; write scheme://host:port, with a host that others can reach"
        )


def _check_client_url(url: str, *, has_certificate: bool) -> None:
    scheme = urlsplit(url).scheme
    if scheme not in _CLIENT_SCHEMES:
        raise ConfigError(f"--listen-client-urls has {url!r}; its scheme must be one of {', '.join(_CLIENT_SCHEMES)}")
    if scheme in _TLS_SCHEMES and not has_certificate:
        raise ConfigError(f"--listen-client-urls has {url!r}, which needs --cert-file and --key-file, or --auto-tls")

"""Every setting, declared once: its Python type, its syntax, its help and its target.

`NodeSettings` gives type checkers the keywords of `open_node`. The flags of `trimaran serve`, its variables and the keys
of a configuration file are derived from it. A setting goes to the field of NodeConfig with its name, unless it names
another target, and has that field's default. A keyword whose value is None counts as omitted.
"""

import logging
from collections.abc import Mapping, Sequence
from datetime import timedelta
from os import PathLike
from types import ModuleType
from typing import Annotated, Any, Final, Literal, NamedTuple, TypedDict, TypeVar

from trimaran.api.learner_policy import LearnerMode
from trimaran.hooks.auth import AuthPlugin
from trimaran.hooks.frontend import FrontendPlugin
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
from trimaran.hooks.transport import TransportPlugin
from trimaran.hooks.wrapper import WrapperPlugin
from trimaran.member.base.config import AutoCompactionMode
from trimaran_settings import syntax
from trimaran_settings.plugin_options import PluginOptions
from trimaran_settings.syntax import RETENTION, Syntax, choice, integer_range
from trimaran_settings.targets import Field, Option, field_named

P = TypeVar("P")

Text = Annotated[str | PathLike[str] | Sequence[str] | None, syntax.TEXT]
Integer = Annotated[int | str | None, syntax.INTEGER]
Boolean = Annotated[bool | str | None, syntax.BOOLEAN]
Duration = Annotated[str | timedelta | Literal[0] | None, syntax.DURATION]
Seconds = Annotated[float | str | timedelta | None, syntax.SECONDS]
Milliseconds = Annotated[int | str | timedelta | None, syntax.MILLISECONDS]
File = Annotated[str | PathLike[str] | Sequence[str] | None, syntax.FILE]
Directory = Annotated[str | PathLike[str] | None, syntax.DIRECTORY]
Urls = Annotated[str | Sequence[str] | None, syntax.URLS]
Options = Annotated[Sequence[str] | Mapping[str, Any] | None, syntax.OPTIONS]
#: The name of an installed plugin, the path of a .py file, or a module.
PluginName = str | PathLike[str] | ModuleType
OnePlugin = Annotated[PluginName | P | None, syntax.PLUGIN]
PluginList = Annotated[PluginName | Sequence[PluginName | P] | None, syntax.PLUGINS]

#: Levels by etcd's names. Nothing is logged above error.
LOG_LEVELS: Final = {
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warn": logging.WARNING,
    "error": logging.ERROR,
    "panic": logging.CRITICAL,
    "fatal": logging.CRITICAL,
}
#: The default of the target field; None if there is no such field.
DERIVED: Final = object()
#: The option table of the task that the --backup-* settings configure.
BACKUP: Final = "tasks.backup"
#: The settings that select plugins, and the kinds of those.
PLUGIN_KINDS: Final[Mapping[str, str]] = {
    "storage": "storage",
    "log_storage": "storage",
    "wrappers": "wrapper",
    "order": "order",
    "transports": "transport",
    "frontend": "frontend",
    "pages": "pages",
    "default_services": "services",
    "services": "services",
    "auth_token": "auth",
    "auth_passwords": "auth",
    "auth_callers": "auth",
    "authorization": "authorizer",
    "admission": "admission",
    "observers": "observer",
    "tasks": "tasks",
}
_FRONTEND: Final = Option("frontend.etcd")


class Help(NamedTuple):
    """A setting's help text. `default` is written as for a flag (None: not set); `shown` replaces it in the help."""

    text: str
    default: Any = DERIVED
    shown: str = ""


class _PythonOnly(TypedDict, total=False):
    """Keywords that are not settings of their own."""

    config_file: str | PathLike[str] | None
    plugin_options: PluginOptions | None


class NodeSettings(_PythonOnly, total=False):
    """The flags of `trimaran serve` as keywords, with underscores. An embedded node listens only where it is told to."""

    name: Annotated[str | None, syntax.TEXT, Help("Human-readable name of this member.")]
    data_dir: Annotated[Directory, Help("Directory for all data of this member.", None, shown="NAME.trimaran")]
    wal_dir: Annotated[
        Directory,
        Help(
            "Directory for the Raft log, for example on a dedicated disk. Fixed at the first start.",
            shown="in --data-dir",
        ),
    ]
    state_cache_dir: Annotated[
        Directory,
        Help(
            "With --order postgresql or another shared log: a directory in which this member caches its state, to use "
            "less memory and restart faster. It may be deleted.",
            shown="the state is in memory, but a shared store caches it in its data directory",
        ),
    ]
    order: Annotated[OnePlugin[OrderPlugin], Help("Replication backend: raft or postgresql.")]
    order_option: Annotated[
        Options, Help("Replication backend option, such as dsn=postgresql://user@host/database. Can be repeated.")
    ]
    plugin_option: Annotated[
        Options,
        Help(
            "Option of any plugin, as KIND.NAME.OPTION=VALUE. For a secret, write OPTION.from_file=PATH or "
            "OPTION.from_env=NAME. Can be repeated."
        ),
    ]
    storage: Annotated[OnePlugin[StoragePlugin], Help("Plugin that stores the state.")]
    log_storage: Annotated[
        OnePlugin[StoragePlugin], Help("Plugin that stores the Raft log.", shown="depends on --storage")
    ]
    wrappers: Annotated[PluginList[WrapperPlugin], Help("Comma-separated storage wrappers, such as encrypted.")]
    transports: Annotated[
        PluginName | Sequence[PluginName | TransportPlugin] | Mapping[str, PluginName | TransportPlugin] | None,
        syntax.TRANSPORTS,
        Help("Comma-separated files of peer transports that are not installed. The scheme of a peer URL selects one."),
    ]
    frontend: Annotated[
        PluginName | FrontendPlugin | Sequence[PluginName | FrontendPlugin] | None,
        syntax.ONE_OR_MORE_PLUGINS,
        Help(
            "Comma-separated plugins that serve clients. The first listens on --listen-client-urls, and each other "
            "one on its option listen_urls."
        ),
    ]
    pages: Annotated[
        PluginList[PagesPlugin], Help("Comma-separated plugins that serve web pages on the client port; '' for none.")
    ]
    services: Annotated[
        PluginList[ServicesPlugin], Help("Comma-separated plugins that serve RPCs in addition to the etcd API.")
    ]
    default_services: Annotated[
        PluginList[ServicesPlugin], Help("Built-in services that implement parts of the etcd API.")
    ]
    listen_client_urls: Annotated[Urls, Help("URLs to listen on for clients.")]
    advertise_client_urls: Annotated[
        Urls, Help("URLs of this member to advertise to clients.", None, shown="the listen URLs")
    ]
    listen_peer_urls: Annotated[
        Urls,
        Help(
            "URLs to listen on for the other members: http (or tcp), https (or tls), nacl, unix.",
            None,
            shown="http://localhost:2380, or the URLs of --name in --initial-cluster",
        ),
    ]
    initial_advertise_peer_urls: Annotated[
        Urls,
        Help(
            "Peer URLs of this member to advertise to other members. The member and cluster IDs derive from them.",
            None,
            shown="the URLs of --name in --initial-cluster, or http://localhost:2380",
        ),
    ]
    initial_cluster: Annotated[Text, Help("Members of a new cluster: name=peer-url,...", shown="this member")]
    initial_cluster_state: Annotated[
        str | None,
        choice("new", "existing", "auto"),
        Help(
            "What a member without data does: new creates a cluster; existing joins one that has added this member; "
            "auto creates one if all listed members are empty, and joins it otherwise."
        ),
    ]
    remove_dead_members_after: Annotated[
        Duration, Help("Remove members that have been unreachable for this long, down to three voters; 0s: never.")
    ]
    initial_cluster_token: Annotated[Text, Help("Cluster token; distinguishes clusters that have the same URLs.")]
    discovery_endpoints: Annotated[
        Text, Help("Comma-separated endpoints of the etcd or trimaran cluster to use as the discovery service.", "")
    ]
    discovery_token: Annotated[
        Text,
        Help("Discovery token of the new cluster. The key /_etcd/registry/TOKEN/_config/size must hold its size.", ""),
    ]
    discovery_dial_timeout: Annotated[Duration, Help("Timeout for connecting to --discovery-endpoints.", "2s")]
    discovery_request_timeout: Annotated[Duration, Help("Timeout for a discovery request.", "5s")]
    discovery_keepalive_time: Annotated[
        Duration, Help("Idle time after which the discovery connection is checked with a ping; at least 6s.", "2s")
    ]
    discovery_keepalive_timeout: Annotated[
        Duration, Help("How long to wait for a reply to a discovery keepalive ping.", "6s")
    ]
    discovery_insecure_transport: Annotated[
        Boolean, Help("Disable TLS for discovery endpoints without a scheme.", True)
    ]
    discovery_insecure_skip_tls_verify: Annotated[
        Boolean, Help("Skip verification of the discovery service's certificate. For tests only.", False)
    ]
    discovery_cacert: Annotated[File, Help("PEM file with the CA certificates for discovery.", "")]
    discovery_cert: Annotated[File, Help("PEM file with the client certificate for discovery.", "")]
    discovery_key: Annotated[File, Help("PEM file with the key of --discovery-cert.", "")]
    discovery_user: Annotated[Text, Help("User for discovery: NAME[:PASSWORD].", "")]
    discovery_password: Annotated[Text, Help("Password, if --discovery-user does not contain it.", "")]
    discovery_srv: Annotated[
        Text,
        Help(
            "DNS domain whose SRV records list a new cluster's members: _etcd-server-ssl._tcp, _etcd-server._tcp.", ""
        ),
    ]
    discovery_srv_name: Annotated[Text, Help("Suffix of the service names: _etcd-server-NAME._tcp.", "")]
    heartbeat_interval: Annotated[Milliseconds, Help("Time between a leader's heartbeats, in milliseconds.")]
    election_timeout: Annotated[Milliseconds, Help("Time without a leader before an election, in milliseconds.")]
    snapshot_count: Annotated[Integer, Help("Number of log entries after which the log is truncated.")]
    snapshot_catchup_entries: Annotated[
        Integer, Help("Number of log entries that a truncation keeps for members that lag.")
    ]
    value_cache_bytes: Annotated[
        Integer,
        Help(
            "Memory for current values, in bytes; the others are read from the disk. Negative for no limit.",
            shown="0, a quarter of the machine's or the container's memory",
        ),
    ]
    quota_backend_bytes: Annotated[
        Integer,
        Help(
            "Maximum size of the state, in bytes. Above it, a NOSPACE alarm blocks writes. Negative for no limit.",
            shown="2147483648, 2 GiB",
        ),
    ]
    max_request_bytes: Annotated[Integer, Help("Maximum size of a request, in bytes.")]
    max_txn_ops: Annotated[Integer, Help("Maximum number of operations in a transaction.")]
    auto_compaction_mode: Annotated[
        str | AutoCompactionMode | None,
        choice("periodic", "revision", empty="periodic"),
        Help("What --auto-compaction-retention counts: time or revisions."),
    ]
    auto_compaction_retention: Annotated[
        float | str | timedelta | None,
        RETENTION,
        Help(
            "History to keep: 30m, 1h or a number of hours, or a number of revisions. 0 disables compaction.",
            None,
            shown="none: as much as fits into the quota",
        ),
    ]
    auto_compact_when_full: Annotated[
        Boolean,
        Help(
            "Drop the oldest history, even within the retention, before it fills the quota. To keep all "
            "history, set this to false, or the retention to 0, on every member."
        ),
    ]
    auto_defragment: Annotated[
        Boolean, Help("Defragment a small, mostly empty store automatically if it cannot shrink in steps.")
    ]
    auto_disarm_nospace: Annotated[
        Boolean,
        Help(
            "Clear the NOSPACE alarm automatically once less than 90 % of the quota is in use.",
            None,
            shown="true, but false for a server that does not compact when full",
        ),
    ]
    watch_progress_notify_interval: Annotated[Duration, Help("Interval of progress notifications for idle watches.")]
    pre_vote: Annotated[
        Boolean,
        Help("Poll the other members before an election, so that a rejoining member does not disrupt the leader."),
    ]
    tiebreaker: Annotated[
        Boolean, Help("Vote, but hand the leadership to another voter when possible. For a member at a distant site.")
    ]
    initial_election_tick_advance: Annotated[Boolean, Help("Shorten the first election timeout after a start.")]
    strict_reconfig_check: Annotated[Boolean, Help("Reject membership changes that could cause quorum loss.")]
    force_new_cluster: Annotated[
        Boolean,
        Help(
            "Start a new one-member cluster with this member's data. Use it once, and only if most members are "
            "permanently lost. It is refused while the others have a quorum."
        ),
    ]
    max_learners: Annotated[Integer, Help("Maximum number of learners.")]
    learner_mode: Annotated[
        str | LearnerMode | None,
        choice("manual", "auto-promote", "standby", "read-only"),
        Help(
            "When to promote this member if it is a learner: manual; auto-promote (once caught up); standby "
            "(once a voter is down); read-only (never).",
            "manual",
        ),
    ]
    learner_promote_lag: Annotated[
        Integer, Help("Maximum number of log entries a learner may lag behind to be promoted automatically.", 100)
    ]
    learner_promote_wait: Annotated[
        Duration,
        Help(
            "How long a learner must stay caught up before promotion; for a standby, how long a voter must be down.",
            "10s",
        ),
    ]
    corrupt_check_time: Annotated[
        Duration, Help("How often the leader checks that all members hold the same data; 0s disables the check.")
    ]
    initial_corrupt_check: Annotated[
        Boolean, Help("Compare this member's data with the other members' before it serves clients.")
    ]
    auto_repair: Annotated[
        Boolean,
        Help("If this member's state is damaged, fetch it from another member and continue, instead of stopping."),
    ]
    allow_plaintext_join: Annotated[
        Boolean, Help("Join an encrypted cluster even if no wrapper encrypts this member's data.")
    ]
    cert_file: Annotated[
        File, Help("PEM file with the server certificate for clients (https)."), Field("client_tls", "cert_file")
    ]
    key_file: Annotated[File, Help("PEM file with the private key."), Field("client_tls", "key_file")]
    trusted_ca_file: Annotated[
        File, Help("PEM file with the CA that signs the clients' certificates."), Field("client_tls", "trusted_ca_file")
    ]
    client_cert_auth: Annotated[
        Boolean,
        Help("Require clients to present a certificate signed by --trusted-ca-file."),
        Field("client_tls", "client_cert_auth"),
    ]
    client_cert_optional: Annotated[
        Boolean,
        Help("With --client-cert-auth, also accept clients that present a token instead. Anonymous calls are refused."),
        Field("client_tls", "client_cert_optional"),
    ]
    auto_tls: Annotated[
        Boolean,
        Help(
            "Use a self-signed certificate for clients if --cert-file is not set. It is kept in DATA-DIR/fixtures/client."
        ),
    ]
    client_crl_file: Annotated[File, Help("Revocation list for client certificates, in PEM or DER."), _FRONTEND]
    client_cert_allowed_hostname: Annotated[
        Text, Help("Comma-separated host names. A client's certificate must be valid for one of them."), _FRONTEND
    ]
    client_cert_allowed_cn: Annotated[
        Text, Help("Comma-separated common names. A client's certificate must have one of them."), _FRONTEND
    ]
    tls_min_version: Annotated[
        Text, Help("Minimum TLS version for clients: TLS1.2 or TLS1.3.", shown="TLS1.2"), _FRONTEND
    ]
    tls_max_version: Annotated[Text, Help("Maximum TLS version for clients.", shown="the newest"), _FRONTEND]
    cipher_suites: Annotated[
        Text,
        Help("Comma-separated TLS 1.2 cipher suites for clients, by their Go names.", shown="OpenSSL's"),
        _FRONTEND,
    ]
    peer_cert_file: Annotated[
        File, Help("PEM file with this member's certificate for other members."), Field("peer_tls", "cert_file")
    ]
    peer_key_file: Annotated[File, Help("PEM file with the private key."), Field("peer_tls", "key_file")]
    peer_trusted_ca_file: Annotated[
        File, Help("PEM file with the CA that signs the members' certificates."), Field("peer_tls", "trusted_ca_file")
    ]
    peer_client_cert_file: Annotated[
        File,
        Help(
            "PEM file with the certificate that this member presents when it connects to others.",
            shown="--peer-cert-file",
        ),
        Field("peer_tls", "client_cert_file"),
    ]
    peer_client_key_file: Annotated[
        File, Help("PEM file with its private key.", shown="--peer-key-file"), Field("peer_tls", "client_key_file")
    ]
    peer_auto_tls: Annotated[
        Boolean,
        Help(
            "Use a self-signed certificate between members if --peer-cert-file is not set: traffic is encrypted, "
            "but members are not authenticated."
        ),
    ]
    self_signed_cert_validity: Annotated[Integer, Help("Validity of self-signed certificates, in years.")]
    peer_client_cert_auth: Annotated[
        Boolean,
        Help("Require members to present a certificate signed by --peer-trusted-ca-file."),
        Field("peer_tls", "client_cert_auth"),
    ]
    peer_cert_allowed_cn: Annotated[
        Text,
        Help("Comma-separated common names. A member's certificate must have one of them."),
        Field("peer_tls", "allowed_cn"),
    ]
    peer_cert_allowed_hostname: Annotated[
        Text,
        Help("Comma-separated DNS names. A member's certificate must be valid for one of them."),
        Field("peer_tls", "allowed_hostname"),
    ]
    peer_skip_client_san_verification: Annotated[
        Boolean,
        Help("Accept a member's trusted certificate from any address, even if it names other hosts."),
        Field("peer_tls", "skip_client_san_verification"),
    ]
    peer_crl_file: Annotated[
        File, Help("Revocation list for peer certificates (PEM or DER)."), Field("peer_tls", "crl_file")
    ]
    auth_token: Annotated[
        OnePlugin[AuthPlugin],
        Help(
            "Plugin that issues tokens, and its options: simple, or jwt,pub-key=FILE,priv-key=FILE,sign-method=...",
            shown="simple",
        ),
    ]
    auth_token_ttl: Annotated[
        Seconds,
        Help("Lifetime of an authentication token (since last use, for simple tokens). A bare number means seconds."),
    ]
    auth_stream_max_age: Annotated[
        Duration,
        Help("End a Watch stream after this time, so that its client resumes it with current credentials; 0s: never."),
        Field("stream_max_age_s"),
    ]
    auth_passwords: Annotated[OnePlugin[AuthPlugin], Help("Plugin that hashes and checks passwords.", shown="argon2")]
    auth_callers: Annotated[
        PluginList[AuthPlugin],
        Help(
            "Comma-separated plugins that identify users by their connection.",
            shown="certificate with --client-cert-auth",
        ),
    ]
    authorization: Annotated[
        PluginList[AuthorizerPlugin | Authorizer | Authorize],
        Help("Comma-separated authorizers, in the order in which they are consulted."),
    ]
    policy_file: Annotated[
        File, Help("TOML file with the rules of the `policy` authorizer.", ""), Option("authorizer.policy", "file")
    ]
    admission: Annotated[
        PluginList[AdmissionPlugin | AdmissionCheck | Admit],
        Help("Comma-separated admission checks, such as limits,schema."),
    ]
    observers: Annotated[
        PluginList[ObserverPlugin | Observer | Record],
        Help("Comma-separated plugins that are notified of finished calls."),
    ]
    audit_log: Annotated[
        File, Help("File for the audit log. Enables the observer `audit`.", ""), Option("observer.audit", "file")
    ]
    tasks: Annotated[
        PluginList[TaskPlugin | TaskFunction | Task], Help("Comma-separated plugins that run in the background.")
    ]
    backup_url: Annotated[
        Text,
        Help("Shared directory or s3://BUCKET/PREFIX for continuous backup. Enables the task `backup`.", ""),
        Option(BACKUP, "url"),
    ]
    backup_interval: Annotated[
        Duration, Help("How far the backup may lag behind the cluster.", shown="10s"), Option(BACKUP, "interval_s")
    ]
    backup_retention: Annotated[
        Duration, Help("How far back the backup can be restored.", shown="7d"), Option(BACKUP, "retention_s")
    ]
    backup_snapshot_interval: Annotated[
        Duration,
        Help("Time between the backup's full snapshots.", shown="24h"),
        Option(BACKUP, "snapshot_interval_s"),
    ]
    backup_key_file: Annotated[
        File,
        Help("File with the keys that encrypt the backup.", "", shown="the store's key file, if it is encrypted"),
        Option(BACKUP, "key_file"),
    ]
    backup_restore: Annotated[
        Boolean,
        Help(
            "If the data directory is empty or behind, restore the backup first, and wait for its owner. Only for a single member.",
            False,
        ),
        Option(BACKUP, "restore"),
    ]
    warning_apply_duration: Annotated[
        Duration,
        Help("Log requests that keep the member busy for longer than this.", shown="100ms"),
        Option("services.diagnostics", "work_s"),
    ]
    warning_unary_request_duration: Annotated[
        Duration,
        Help("Log requests that take longer than this, including their waits.", shown="300ms"),
        Option("services.diagnostics", "duration_s"),
    ]
    bcrypt_cost: Annotated[
        Integer, Help("Accepted for compatibility with etcd; the cost is an option of the --auth-passwords plugin.", 10)
    ]
    max_concurrent_streams: Annotated[
        Integer, Help("Maximum number of open calls per client.", shown="2^32-1"), _FRONTEND
    ]
    grpc_keepalive_min_time: Annotated[
        Duration,
        Help(
            "Minimum time between a client's pings; a client that pings more often is disconnected. "
            "Not on a TLS port that also serves HTTP.",
            shown="5s",
        ),
        _FRONTEND,
    ]
    grpc_keepalive_interval: Annotated[
        Duration, Help("How often to ping an idle client; 0s disables pings.", shown="2h"), _FRONTEND
    ]
    grpc_keepalive_timeout: Annotated[
        Duration,
        Help("How long a client may take to reply to a ping before it is disconnected.", shown="20s"),
        _FRONTEND,
    ]
    unix_socket_mode: Annotated[
        str | int | None,
        syntax.FILE_MODE,
        Help("Permissions of the unix:// sockets for clients; 0660 also admits the group.", shown="0600"),
        _FRONTEND,
    ]
    cors: Annotated[
        Text,
        Help("Comma-separated origins whose web pages may call this member, besides its own; * for any."),
        _FRONTEND,
    ]
    host_whitelist: Annotated[
        Text,
        Help(
            "Comma-separated host names that HTTP requests without TLS may use for this member; * for any.", shown="*"
        ),
        _FRONTEND,
    ]
    enable_grpc_gateway: Annotated[
        Boolean, Help("Also serve the API as JSON over HTTP, under /v3/.", shown="on"), _FRONTEND
    ]
    listen_client_http_urls: Annotated[
        Urls,
        Help(
            "URLs to listen on for HTTP only; --listen-client-urls then serves gRPC only.",
            shown="with gRPC, at --listen-client-urls",
        ),
        _FRONTEND,
    ]
    listen_metrics_urls: Annotated[
        Urls,
        Help("Extra URLs that serve only /metrics, /health, /livez and /readyz: http, or https like the client port."),
        _FRONTEND,
    ]
    metrics: Annotated[
        str | None,
        choice("basic", "extensive", empty="basic"),
        Help("Level of detail in /metrics: extensive adds histograms of call durations.", shown="basic"),
        _FRONTEND,
    ]
    enable_distributed_tracing: Annotated[
        Boolean,
        Help("Send traces of calls to an OpenTelemetry collector.", shown="off"),
        Option("frontend.etcd", "tracing.enable"),
    ]
    distributed_tracing_address: Annotated[
        Text,
        Help("Address of the OpenTelemetry collector (OTLP over gRPC).", shown="localhost:4317"),
        Option("frontend.etcd", "tracing.address"),
    ]
    distributed_tracing_service_name: Annotated[
        Text, Help("Service name in the traces.", shown="trimaran"), Option("frontend.etcd", "tracing.service_name")
    ]
    distributed_tracing_instance_id: Annotated[
        Text,
        Help("Instance ID in the traces; must be unique per member."),
        Option("frontend.etcd", "tracing.instance_id"),
    ]
    distributed_tracing_sampling_rate: Annotated[
        int | str | None,
        integer_range(0, 1_000_000),
        Help(
            "Number of traces to start per million calls. A caller's own sampled trace is always continued.", shown="0"
        ),
        Option("frontend.etcd", "tracing.sampling_rate"),
    ]
    log_level: Annotated[str | None, choice(*LOG_LEVELS, empty="info"), Help("Minimum level to log.", shown="info")]
    log_outputs: Annotated[
        Text,
        Help(
            "Comma-separated log destinations: stderr, stdout or files. A rotated file is recreated.",
            "",
            shown="stderr",
        ),
    ]
    log_format: Annotated[
        str | None,
        choice("json", "console", empty=""),
        Help("Log format.", shown="console on a terminal, json otherwise"),
    ]


class Setting(NamedTuple):
    """One setting. `name` is the keyword, `key` the same with dashes. Without a `target`, code reads it by name."""

    name: str
    syntax: Syntax
    help: Help
    target: Field | Option | None

    @property
    def key(self) -> str:
        return self.name.replace("_", "-")


def _setting(name: str, form: Syntax, described: Help, target: Field | Option | None = None) -> Setting:
    target = target or field_named(name)
    if described.default is DERIVED:
        value = target.default if isinstance(target, Field) else None
        described = described._replace(default=None if value is None else form.format(value))
    return Setting(name, form, described, target)


PYTHON_ONLY: Final = frozenset(_PythonOnly.__annotations__)
SETTINGS: Final[Mapping[str, Setting]] = {
    name: _setting(name, *hint.__metadata__)
    for name, hint in NodeSettings.__annotations__.items()
    if name not in PYTHON_ONLY
}

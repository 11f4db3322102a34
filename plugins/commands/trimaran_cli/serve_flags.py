"""The flags of `trimaran serve`, in the order of its help.

The first is the configuration file, which can set the others.
"""

from __future__ import annotations

from pathlib import Path

import click

from trimaran.api.learner_policy import LearnerMode
from trimaran.member.config import (
    LEARNERS_MAX,
    MAX_REQUEST_BYTES,
    MAX_TXN_OPS,
    QUOTA_BYTES,
    SNAPSHOT_COUNT,
    AutoCompactionMode,
)
from trimaran.runtime.config import (
    AUTH_PASSWORDS,
    AUTH_TOKENS,
    DEFAULT_CLIENT_URL,
    DEFAULT_NAME,
    DEFAULT_PEER_URL,
    DEFAULT_TOKEN,
    EXISTING,
    NEW,
    PAGES,
)
from trimaran_cli.discovery import DISCOVERY_FLAGS
from trimaran_cli.logs import FORMATS, LEVELS
from trimaran_cli.settings import F, setting, take_file
from trimaran_cli.storage_flags import CONFIG_VARIABLES, STORAGE_SETTINGS
from trimaran_cli.values import Duration, PluginOption, Seconds, Urls

_FLAGS = (
    click.option(
        "--config-file",
        "plugin_options",
        type=click.Path(exists=True, dir_okay=False, path_type=Path),
        envvar=CONFIG_VARIABLES,
        callback=take_file,
        is_eager=True,
        expose_value=True,
        show_default=False,
        help="Configuration file: TOML with these flags as keys and a table for each plugin's options, or an etcd's file in YAML.",
    ),
    setting("--name", default=DEFAULT_NAME, help="Human-readable name of this member."),
    setting(
        "--data-dir",
        type=click.Path(file_okay=False, path_type=Path),
        show_default="NAME.trimaran",
        help="Directory for all data of this member.",
    ),
    setting(
        "--wal-dir",
        type=click.Path(file_okay=False, path_type=Path),
        show_default="in --data-dir",
        help="Directory for the Raft log, on a disk of its own for instance. Chosen at the first start.",
    ),
    setting("--order", default="raft", help="Plugin that orders the entries: raft, or postgresql."),
    setting(
        "--order-option",
        type=PluginOption(),
        multiple=True,
        help="An option of that plugin, such as dsn=postgresql://user@host/database. Can be repeated.",
    ),
    *STORAGE_SETTINGS,
    setting("--frontend", default="etcd", help="Plugin that serves clients."),
    setting(
        "--pages",
        default=None,
        show_default=PAGES,
        help="Plugins that serve web pages on the client port, separated by commas; '' for none.",
    ),
    setting("--listen-client-urls", type=Urls(), default=DEFAULT_CLIENT_URL, help="URLs to listen on for clients."),
    setting(
        "--advertise-client-urls",
        type=Urls(),
        show_default="where it listens",
        help="URLs of this member that clients are told.",
    ),
    setting(
        "--listen-peer-urls",
        type=Urls(),
        default=DEFAULT_PEER_URL,
        help="URLs to listen on for the other members: http (or tcp), https (or tls), nacl, unix.",
    ),
    setting(
        "--initial-advertise-peer-urls",
        type=Urls(),
        default=DEFAULT_PEER_URL,
        help="Peer URLs of this member that the other members are told. The member and cluster IDs are derived from them.",
    ),
    setting(
        "--initial-cluster", default="", show_default="this member", help="Members of a new cluster: name=peer-url,..."
    ),
    setting(
        "--initial-cluster-state",
        type=click.Choice([NEW, EXISTING]),
        default=NEW,
        help="Whether the cluster is new, or this member joins one that has added it.",
    ),
    setting(
        "--initial-cluster-token",
        default=DEFAULT_TOKEN,
        help="Token of the cluster; tells clusters with the same URLs apart.",
    ),
    *DISCOVERY_FLAGS,
    setting("--heartbeat-interval", type=int, default=100, help="Time between a leader's heartbeats, in milliseconds."),
    setting(
        "--election-timeout", type=int, default=1000, help="Time without a leader before an election, in milliseconds."
    ),
    setting(
        "--snapshot-count",
        type=int,
        default=SNAPSHOT_COUNT,
        help="Number of log entries after which old ones are removed from the log.",
    ),
    setting(
        "--quota-backend-bytes",
        type=int,
        default=0,
        show_default=f"{QUOTA_BYTES}, 2 GiB",
        help="Maximum size of the state, in bytes. Beyond it, writes are refused with the NOSPACE alarm. Negative for no limit.",
    ),
    setting("--max-request-bytes", type=int, default=MAX_REQUEST_BYTES, help="Maximum size of a request, in bytes."),
    setting("--max-txn-ops", type=int, default=MAX_TXN_OPS, help="Maximum number of operations in a transaction."),
    setting(
        "--auto-compaction-mode",
        type=click.Choice([mode.value for mode in AutoCompactionMode]),
        default=AutoCompactionMode.PERIODIC.value,
        help="What --auto-compaction-retention counts: time or revisions.",
    ),
    setting(
        "--auto-compaction-retention",
        default="0",
        help="History to keep: 30m, 1h or a number of hours, or a number of revisions. 0 disables compaction.",
    ),
    setting(
        "--watch-progress-notify-interval",
        type=Duration(),
        default="10m",
        help="Interval of progress notifications for idle watches.",
    ),
    setting(
        "--pre-vote/--no-pre-vote",
        default=True,
        help="Ask the other members before starting an election, so that a returning member does not disturb the leader.",
    ),
    setting(
        "--initial-election-tick-advance/--no-initial-election-tick-advance",
        default=True,
        help="Shorten the first election timeout after a start.",
    ),
    setting(
        "--strict-reconfig-check/--no-strict-reconfig-check",
        default=True,
        help="Refuse membership changes that would risk the quorum.",
    ),
    setting(
        "--force-new-cluster/--no-force-new-cluster",
        default=False,
        help="Start a new one-member cluster with this member's data. Only for when most members are permanently lost.",
    ),
    setting("--max-learners", type=int, default=LEARNERS_MAX, help="Maximum number of learners."),
    setting(
        "--learner-mode",
        type=click.Choice([mode.name.lower().replace("_", "-") for mode in LearnerMode]),
        default="manual",
        help="When this member is promoted while it is a learner: manual; auto-promote, once it keeps up; standby, once a "
        "voter is gone; read-only, never.",
    ),
    setting(
        "--learner-promote-lag",
        type=int,
        default=100,
        help="Maximum number of log entries a learner may lag behind to be promoted automatically.",
    ),
    setting(
        "--learner-promote-wait",
        type=Duration(),
        default="10s",
        help="How long a learner must have kept up before it is promoted; for a standby, how long a voter must have been gone.",
    ),
    setting(
        "--corrupt-check-time",
        type=Duration(),
        default="1h",
        help="How often the leader checks that all members hold the same data; 0s for never.",
    ),
    setting(
        "--initial-corrupt-check/--no-initial-corrupt-check",
        default=True,
        help="Compare this member's data with the other members' before it serves clients.",
    ),
    setting(
        "--cert-file", default="", show_default=False, help="PEM file with the server certificate for clients (https)."
    ),
    setting("--key-file", default="", show_default=False, help="PEM file with the private key."),
    setting(
        "--trusted-ca-file",
        default="",
        show_default=False,
        help="PEM file with the CA that signs the clients' certificates.",
    ),
    setting(
        "--client-cert-auth/--no-client-cert-auth",
        default=False,
        help="Require clients to present a certificate signed by --trusted-ca-file.",
    ),
    setting(
        "--auto-tls/--no-auto-tls",
        default=False,
        help="Use a self-signed certificate for clients if --cert-file is not set. It is kept in DATA-DIR/fixtures/client.",
    ),
    setting(
        "--client-crl-file",
        default=None,
        show_default=False,
        help="List of revoked client certificates, in PEM or DER.",
    ),
    setting(
        "--client-cert-allowed-hostname",
        default=None,
        show_default=False,
        help="Host names, separated by commas. A client's certificate must be for one of them.",
    ),
    setting(
        "--client-cert-allowed-cn",
        default=None,
        show_default=False,
        help="Common names, separated by commas. A client's certificate must have one of them.",
    ),
    setting(
        "--tls-min-version",
        default=None,
        show_default="TLS1.2",
        help="Minimum TLS version for clients: TLS1.2 or TLS1.3.",
    ),
    setting("--tls-max-version", default=None, show_default="the newest", help="Maximum TLS version for clients."),
    setting(
        "--cipher-suites",
        default=None,
        show_default="OpenSSL's",
        help="TLS 1.2 cipher suites for clients, separated by commas, by their Go names.",
    ),
    setting(
        "--peer-cert-file",
        default="",
        show_default=False,
        help="PEM file with this member's certificate for other members.",
    ),
    setting("--peer-key-file", default="", show_default=False, help="PEM file with the private key."),
    setting(
        "--peer-trusted-ca-file",
        default="",
        show_default=False,
        help="PEM file with the CA that signs the members' certificates.",
    ),
    setting(
        "--peer-client-cert-file",
        default="",
        show_default="--peer-cert-file",
        help="PEM file with the certificate that this member shows when it connects to others.",
    ),
    setting(
        "--peer-client-key-file", default="", show_default="--peer-key-file", help="PEM file with its private key."
    ),
    setting(
        "--peer-auto-tls/--no-peer-auto-tls",
        default=False,
        help="Use a self-signed certificate between members if --peer-cert-file is not set: traffic is encrypted, members are "
        "not checked.",
    ),
    setting("--self-signed-cert-validity", type=int, default=1, help="Validity of self-signed certificates, in years."),
    setting(
        "--peer-client-cert-auth/--no-peer-client-cert-auth",
        default=False,
        help="Require members to present a certificate signed by --peer-trusted-ca-file.",
    ),
    setting(
        "--peer-cert-allowed-cn",
        default="",
        show_default=False,
        help="Common names, separated by commas. A member's certificate must have one of them.",
    ),
    setting(
        "--peer-cert-allowed-hostname",
        default="",
        show_default=False,
        help="DNS names, separated by commas. A member's certificate must be for one of them.",
    ),
    setting(
        "--peer-skip-client-san-verification/--no-peer-skip-client-san-verification",
        default=False,
        help="Accept a member's trusted certificate from any address, even if it is for other hosts.",
    ),
    setting(
        "--peer-crl-file", default="", show_default=False, help="List of revoked member certificates, in PEM or DER."
    ),
    setting(
        "--auth-token",
        default="",
        show_default=AUTH_TOKENS,
        help="Plugin that issues tokens, and its options: simple, or jwt,pub-key=FILE,priv-key=FILE,sign-method=...",
    ),
    setting(
        "--auth-token-ttl",
        type=Seconds(),
        default="5m",
        help="Lifetime of an authentication token; for simple tokens, since the last use. A number without a unit is in seconds.",
    ),
    setting(
        "--auth-passwords", default="", show_default=AUTH_PASSWORDS, help="Plugin that hashes and checks passwords."
    ),
    setting(
        "--auth-callers",
        default=None,
        show_default="certificate with --client-cert-auth",
        help="Plugins that identify users by their connection, separated by commas.",
    ),
    setting(
        "--bcrypt-cost",
        type=int,
        default=10,
        help="Accepted for compatibility with etcd; the cost is an option of the --auth-passwords plugin.",
    ),
    setting(
        "--max-concurrent-streams",
        type=int,
        default=None,
        show_default="2^32-1",
        help="Maximum number of open calls per client.",
    ),
    setting(
        "--grpc-keepalive-min-time",
        type=Duration(),
        default=None,
        show_default="5s",
        help="Shortest time between a client's pings; a client that pings more often is disconnected.",
    ),
    setting(
        "--grpc-keepalive-interval",
        type=Duration(),
        default=None,
        show_default="2h",
        help="How often to ping a silent client; 0s for never.",
    ),
    setting(
        "--grpc-keepalive-timeout",
        type=Duration(),
        default=None,
        show_default="20s",
        help="How long a client may take to answer a ping before it is disconnected.",
    ),
    setting(
        "--cors",
        default=None,
        show_default="*",
        help="Origins allowed by CORS, separated by commas; * for any.",
    ),
    setting(
        "--host-whitelist",
        default=None,
        show_default="*",
        help="Host names, separated by commas, by which HTTP requests without TLS may address this member; * for any.",
    ),
    setting(
        "--enable-grpc-gateway/--no-enable-grpc-gateway",
        default=None,
        show_default="on",
        help="Also serve the API as JSON over HTTP, under /v3/.",
    ),
    setting(
        "--listen-client-http-urls",
        type=Urls(),
        default=None,
        show_default="with gRPC, at --listen-client-urls",
        help="URLs to listen on for HTTP only; --listen-client-urls then serves gRPC only.",
    ),
    setting(
        "--listen-metrics-urls",
        type=Urls(),
        default=None,
        show_default=False,
        help="Further URLs that serve only /metrics, /health, /livez and /readyz: http, or https as on the client port.",
    ),
    setting(
        "--metrics",
        type=click.Choice(["basic", "extensive"]),
        default=None,
        show_default="basic",
        help="Detail of /metrics: extensive adds histograms of call durations.",
    ),
    setting(
        "--enable-distributed-tracing/--no-enable-distributed-tracing",
        default=None,
        show_default="off",
        help="Send traces of calls to an OpenTelemetry collector.",
    ),
    setting(
        "--distributed-tracing-address",
        default=None,
        show_default="localhost:4317",
        help="Address of the OpenTelemetry collector (OTLP over gRPC).",
    ),
    setting(
        "--distributed-tracing-service-name", default=None, show_default="trimaran", help="Service name in the traces."
    ),
    setting(
        "--distributed-tracing-instance-id",
        default=None,
        show_default=False,
        help="Instance ID in the traces; different for each member.",
    ),
    setting(
        "--distributed-tracing-sampling-rate",
        type=click.IntRange(0, 1_000_000),
        default=None,
        show_default="0",
        help="Number of traces to start per million calls. A caller's own sampled trace is always continued.",
    ),
    setting(
        "--log-level",
        type=click.Choice(list(LEVELS), case_sensitive=False),
        default="info",
        help="Minimum level to log.",
    ),
    setting(
        "--log-outputs",
        default="",
        show_default="stderr",
        help="Where to log, separated by commas: stderr, stdout, or files. A file that was moved away is created again.",
    ),
    setting(
        "--log-format",
        type=click.Choice(FORMATS),
        show_default="console on a terminal, json otherwise",
        help="Form of the logs.",
    ),
)


def serve_flags(command: F) -> F:
    for flag in reversed(_FLAGS):
        command = flag(command)
    return command

"""Options of the client frontend: etcd's flags where they exist, and the limits of connections."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from pathlib import Path
from typing import Annotated, Any, Final

from trimaran.hooks.option_types import checked
from trimaran_etcd.client_tls import TlsRules
from trimaran_etcd.h2.connection import Limits
from trimaran_etcd.h2.shared_limits import SharedLimits

BASIC: Final = "basic"
EXTENSIVE: Final = "extensive"


#: Options that are lists, or comma-separated strings.
_LISTS: Final = (
    "listen_metrics_urls",
    "listen_client_http_urls",
    "client_cert_allowed_hostname",
    "client_cert_allowed_cn",
    "cipher_suites",
    "host_whitelist",
)
#: The unit of the sampling rate.
PER_MILLION: Final = 1_000_000


@dataclass(frozen=True, slots=True)
class TracingOptions:
    """Spans of calls, sent with OTLP over gRPC."""

    enable: bool = False
    #: The collector, host:port.
    address: str = "localhost:4317"
    service_name: str = "trimaran"
    #: Distinguishes members; not sent if empty.
    instance_id: str = ""
    #: How many of a million calls without a trace context are traced. A call with a context is traced if that is
    #: sampled.
    sampling_rate: int = 0

    def __post_init__(self) -> None:
        if not 0 <= self.sampling_rate <= PER_MILLION:
            raise ValueError(
                f"tracing.sampling_rate is {self.sampling_rate}; expected samples per million, from 0 to {PER_MILLION}"
            )


@dataclass(frozen=True, slots=True)
class EtcdOptions:
    """All times are in seconds. Zero disables a keepalive value, as in etcd."""

    #: --max-concurrent-streams: the limit for one connection.
    max_concurrent_streams: int = 2**32 - 1
    #: --grpc-keepalive-min-time: pings of a client at shorter intervals end its connection. As in etcd, not on a
    #: TLS port that also serves HTTP.
    grpc_keepalive_min_time: float = 5.0
    #: --grpc-keepalive-interval and -timeout: our pings to a silent client, and the timeout for the ACK.
    grpc_keepalive_interval: float = 2 * 60 * 60.0
    grpc_keepalive_timeout: float = 20.0
    #: Timeout for the TLS handshake, preface and first SETTINGS, for an HTTP/1.1 request, and for any header block.
    handshake_timeout: float = 10.0
    #: A client that reads none of its waiting output for this long is disconnected.
    write_timeout: float = 120.0
    #: How long the client may take to close the connection after GOAWAY or the last response.
    linger: float = 2.0
    #: How long a drain waits for open streams, and for the ping that shows that the first GOAWAY was read.
    drain_timeout: float = 5.0
    drain_ping_timeout: float = 1.0
    #: Lower if the process may open fewer files (`ulimit -n`): see frontend.FILES_RESERVED.
    connections_max: int = 20_000
    #: Timeout of an HTTP/1.1 connection without a request, and for receiving a request's body, unless that is a stream.
    http_idle_timeout: float = 300.0
    http_body_timeout: float = 60.0
    #: --cors: origins whose pages may call the member, besides its own, separated by commas; "*" for any.
    cors: str = ""
    #: --host-whitelist: allowed host names for HTTP without TLS; "*" for any.
    host_whitelist: Sequence[str] = ("*",)
    #: --enable-grpc-gateway: whether /v3/ is served.
    enable_grpc_gateway: bool = True
    #: --metrics: "extensive" also measures the duration of calls.
    metrics: str = BASIC
    #: --listen-metrics-urls: additional URLs for /metrics and the health pages. --listen-client-http-urls: URLs for
    #: HTTP, which is then not served on the others. In a configuration file, lists or comma-separated strings.
    listen_metrics_urls: Sequence[str] = ()
    listen_client_http_urls: Sequence[str] = ()
    #: --enable-distributed-tracing and its related flags; also a table.
    tracing: TracingOptions = field(default_factory=TracingOptions)
    #: --client-crl-file: a list of revoked client certificates (PEM or DER).
    client_crl_file: Annotated[str, Path] = ""
    #: --client-cert-allowed-hostname: a client's certificate must have one of these names.
    client_cert_allowed_hostname: Sequence[str] = ()
    #: --client-cert-allowed-cn: a client's certificate must have one of these common names.
    client_cert_allowed_cn: Sequence[str] = ()
    #: --tls-min-version, --tls-max-version, --cipher-suites: with Go's names, as in etcd.
    tls_min_version: str = ""
    tls_max_version: str = ""
    cipher_suites: Sequence[str] = ()
    #: In a configuration file, a table with these names.
    limits: Limits = field(default_factory=Limits)
    #: Totals for all connections; also a table.
    common: SharedLimits = field(default_factory=SharedLimits)
    #: TRIMARAN_HEALTH_SOCKET: a Unix socket for /metrics and the health pages. If it cannot be opened, the member
    #: logs `health_socket_failed` and runs without it.
    health_socket: str = ""
    #: --unix-socket-mode, in octal.
    unix_socket_mode: str = "0600"

    def __post_init__(self) -> None:
        if not re.fullmatch("0?[0-7]{3}", self.unix_socket_mode):
            raise ValueError(f"unix_socket_mode is {self.unix_socket_mode!r}; expected three octal digits, such as 660")
        for name, table_type in (("limits", Limits), ("common", SharedLimits), ("tracing", TracingOptions)):
            if isinstance(table := getattr(self, name), Mapping):
                object.__setattr__(self, name, _from_table(name, table_type, table))
        for name in _LISTS:
            value = getattr(self, name)
            given = value.split(",") if isinstance(value, str) else value
            names = tuple(each.strip() for each in given if each.strip())
            if value and not names:  # an empty list of names would allow any name
                raise ValueError(f"{name} is {value!r}, which contains no values: omit it to use the default")
            object.__setattr__(self, name, names)
        for name in ("grpc_keepalive_min_time", "grpc_keepalive_interval", "grpc_keepalive_timeout"):
            if getattr(self, name) < 0:
                raise ValueError(f"{name} is {getattr(self, name)}; it must not be negative")
        positive = ("max_concurrent_streams", "connections_max", "handshake_timeout", "write_timeout")
        for name in (*positive, "http_idle_timeout", "http_body_timeout"):
            if getattr(self, name) <= 0:
                raise ValueError(f"{name} is {getattr(self, name)}; it must be greater than 0")
        if self.metrics not in (BASIC, EXTENSIVE):
            raise ValueError(f"metrics is {self.metrics!r}; expected {BASIC} or {EXTENSIVE}")

    @property
    def tls_rules(self) -> TlsRules:
        return TlsRules(**{each.name: getattr(self, each.name) for each in fields(TlsRules)})

    @property
    def hosts(self) -> Collection[str]:
        """The hosts in `host_whitelist`; empty if any is allowed."""
        return () if "*" in self.host_whitelist else [host.lower() for host in self.host_whitelist]

    @property
    def origins(self) -> Collection[str]:
        return tuple(origin.strip() for origin in self.cors.split(",") if origin.strip())

    def connection_limits(self) -> Limits:
        """The limits of one connection, including those that have their own flag."""
        return replace(
            self.limits,
            concurrent_streams_max=self.max_concurrent_streams,
            ping_interval_min_s=self.grpc_keepalive_min_time,
        )


def _from_table(name: str, table_type: type, values: Mapping[str, Any]) -> object:
    """Convert the values to their declared types: compiled code rejects 1e6 where it expects an int."""
    known = [each.name for each in fields(table_type)]
    if unknown := sorted(set(values) - set(known)):
        raise ValueError(f"unknown option {', '.join(unknown)} in {name}; the options are {', '.join(known)}")
    try:
        converted = checked(table_type, values)
    except ValueError as error:
        raise ValueError(f"{name}.{error}") from error
    return table_type(**converted)

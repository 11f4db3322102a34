"""What a member tells `trimaran doctor` about itself: measurements and settings. checkup/ has the rules.

Runs on the member's thread. It reads the certificate files, as a new TLS connection does, and those of member_files.py.
Invariant: of a setting that can hold a secret, such as a plugin's option or a URL, only the presence is reported.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator
from itertools import accumulate
from typing import Any, Final
from urllib.parse import urlsplit

from trimaran.failures import StartupError
from trimaran.hooks.activity import Activity
from trimaran.hooks.loader import Plugins
from trimaran.node import NodeConfig, WriteGate, encrypting_wrappers, has_plain_backup, plugin_inventory
from trimaran_diagnostics.member_files import summarize
from trimaran_support.tls_files import TlsFileError, read_file

#: A line of /metrics: name, labels and value.
Line = tuple[str, dict[str, str], float]

#: Counters are also reported as they were up to this long ago, so that the command can ignore older events.
RECENT_S: Final = 900.0
#: The minimum time between two remembered readings.
REMEMBER_EVERY_S: Final = 30.0

_COUNTERS: Final = frozenset(
    {
        "etcd_disk_wal_fsync_duration_seconds",
        "etcd_server_leader_changes_seen_total",
        "trimaran_backup_failures_total",
        "trimaran_shared_log_append_seconds",
        "trimaran_task_failures_total",
    }
)
_METRICS: Final = _COUNTERS | {
    "etcd_debugging_mvcc_compact_revision",
    "etcd_debugging_mvcc_current_revision",
    "etcd_debugging_mvcc_keys_total",
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_mvcc_db_total_size_in_use_in_bytes",
    "etcd_server_has_leader",
    "etcd_server_is_leader",
    "etcd_server_proposals_applied_total",
    "etcd_server_proposals_committed_total",
    "etcd_server_quota_backend_bytes",
    "etcd_server_version",
    "trimaran_backup_active",
    "trimaran_backup_lag_seconds",
    "trimaran_backup_newest_timestamp_seconds",
    "trimaran_build_info",
    "trimaran_comparison_incomplete_seconds",
    "trimaran_droppable_history_bytes",
    "trimaran_order_info",
    "trimaran_repairing",
    "trimaran_repairs_total",
    "trimaran_policy_rules_info",
    "trimaran_task_failing",
    "trimaran_writes_stalled",
}


class CounterHistory:
    """A member's counters during the last RECENT_S, as of each call of `remember`."""

    def __init__(self) -> None:
        self._readings: deque[tuple[float, list[Line]]] = deque()

    def remember(self, activity: Activity) -> None:
        now = activity.now()
        while self._readings and now - self._readings[0][0] > RECENT_S:
            self._readings.popleft()
        if not self._readings or now - self._readings[-1][0] >= REMEMBER_EVERY_S:
            self._readings.append((now, list(metric_lines(activity.metrics(), _COUNTERS))))

    def oldest(self, now: float) -> dict[str, Any] | None:
        recent = ({"age_s": now - at, "metrics": lines} for at, lines in self._readings if now - at <= RECENT_S)
        return next(recent, None)


def describe_plugins(config: NodeConfig) -> dict[str, Any] | None:
    """Call this at the start, because the packages may be upgraded while the member runs. None if they are unknown."""
    try:
        versions, wrappers = plugin_inventory(config, plugins := Plugins()), encrypting_wrappers(config, plugins)
    except StartupError:  # the node reports this itself, unless its program has given it a loader that knows more
        return None
    backup = "plain" if has_plain_backup(config) else "encrypted" if "backup" in map(_name, config.tasks) else ""
    return {"versions": versions, "encrypting": [each.name for each in wrappers], "backup": backup}


def describe(activity: Activity, history: CounterHistory | None = None) -> dict[str, Any]:
    """JSON values, without secrets."""
    config, families = activity.config, activity.metrics()
    gate = config.write_gate or WriteGate()
    # The metric has one observation for each heartbeat interval since the member started.
    ticks = sum(
        value for name, _, value in metric_lines(families, {"trimaran_loop_lateness_seconds"}) if "_count" in name
    )
    return {
        "name": config.name,
        "time": activity.unix_time(),
        "uptime_s": ticks * config.heartbeat_interval_s,
        "metrics": list(metric_lines(families, _METRICS)),
        "earlier": None if history is None else history.oldest(activity.now()),
        "settings": _settings(activity),
        "is_compacting": config.auto_compaction_retention > 0,
        "backup_interval_s": _backup_interval_s(activity),
        "listeners": [*_client_listeners(activity), *_peer_listeners(activity)],
        "certificates": certificates(activity),
        "files": summarize(config),
        "refusal": gate.reason if gate.is_refusing else "",
        "pause": "" if gate.is_refusing else gate.reason,
    }


def metric_lines(families: Iterable[Any], names: Iterable[str]) -> Iterator[Line]:
    for family in families:
        for labels, value in family.samples if family.name in names else ():
            named = dict(zip(family.labels, labels, strict=True))
            if isinstance(value, int | float):
                yield family.name, named, float(value)
                continue
            for bound, count in zip(value.bounds, accumulate(value.counts), strict=False):
                yield f"{family.name}_bucket", {**named, "le": str(bound)}, count
            yield f"{family.name}_count", named, sum(value.counts)


def _settings(activity: Activity) -> dict[str, str]:
    """The settings that should be the same on all members. The quota and the policy's digest are among the metrics."""
    config = activity.config
    retention = config.auto_compaction_retention
    unit = "s" if config.auto_compaction_mode.value == "periodic" else " revisions"
    return {
        "--heartbeat-interval": f"{config.heartbeat_interval_s * 1000:g}",
        "--election-timeout": f"{config.election_timeout_s * 1000:g}",
        "--max-request-bytes": str(config.max_request_bytes),
        "--max-txn-ops": str(config.max_txn_ops),
        "--auto-compaction-retention": f"{retention:.10g}{unit}" if retention else "0",
        "--auto-compact-when-full": str(config.member().compacts_when_full).lower(),
        "--auth-token": _name(config.auth_token).partition(",")[0] or "simple",  # its options follow the comma
        "--authorization": ",".join(map(_name, config.authorization)),
        "--admission": ",".join(map(_name, config.admission)) or "none",
        "--observers": ",".join(sorted(map(_name, config.observers))) or "none",
        "--auth-passwords": _name(config.auth_passwords) or "argon2",
        "--auth-callers": ",".join(each for each in map(_name, config.auth_callers or ()) if each != "certificate")
        or "the default",
        "--backup-url": "set" if _options(activity, "tasks.backup").get("url") else "not set",
    }


def _name(plugin: object) -> str:
    """A plugin's name, even if an embedding program has passed a declaration or a function instead."""
    if isinstance(plugin, str):
        return plugin
    return str(getattr(plugin, "name", None) or getattr(plugin, "__name__", type(plugin).__name__))


def _options(activity: Activity, table: str) -> dict[str, Any]:
    return {name.replace("-", "_"): value for name, value in activity.config.plugin_options.get(table, {}).items()}


def _backup_interval_s(activity: Activity) -> float:
    """The configured backup interval; 0 for the default."""
    return float(_options(activity, "tasks.backup").get("interval_s", 0))


def _client_urls(activity: Activity) -> Iterator[str]:
    """The client URLs of all frontends."""
    config = activity.config
    yield from config.listen_client_urls
    others = [(_name(each), "listen_urls") for each in config.frontends[1:]]
    for frontend, option in [("etcd", "listen_client_http_urls"), *others]:
        urls = _options(activity, f"frontend.{frontend}").get(option, ())
        yield from map(str.strip, urls.split(",")) if isinstance(urls, str) else map(str, urls)


def _client_listeners(activity: Activity) -> Iterator[dict[str, Any]]:
    for url in _client_urls(activity):
        is_verified = url.startswith("https:") and bool(activity.config.client_tls.trusted_ca_file)
        yield {"side": "client", "url": url, "needs_credentials": is_verified}


def _peer_listeners(activity: Activity) -> Iterator[dict[str, Any]]:
    """Describe the peer listeners. Omits transports with keys, and plugin transports, whose authentication is unknown."""
    tls = activity.config.peer_tls
    for url in activity.config.listen_peer_urls:
        parts = urlsplit(url)
        if parts.scheme in ("http", "tcp", "https", "tls") and parts.username is None:
            is_verified = parts.scheme in ("https", "tls") and bool(tls.trusted_ca_file or tls.client_cert_auth)
            yield {"side": "peer", "url": url, "needs_credentials": is_verified}


def certificates(activity: Activity) -> list[dict[str, Any]]:
    return [_certificate(flag, path) for flag, path in _certificate_files(activity) if path]


def _certificate_files(activity: Activity) -> Iterator[tuple[str, str]]:
    """Yield the flag and path of each certificate file that a listener uses."""
    config = activity.config
    if any(url.startswith(("https:", "unixs:")) for url in _client_urls(activity)):
        if config.auto_tls and not config.client_tls.cert_file:
            yield "--auto-tls", str(config.data_dir / "fixtures/client/cert.pem")
        yield "--cert-file", config.client_tls.cert_file
        yield "--trusted-ca-file", config.client_tls.trusted_ca_file
    if any(url.startswith(("https:", "tls:")) for url in config.listen_peer_urls):
        if config.peer_auto_tls and not config.peer_tls.cert_file:
            yield "--peer-auto-tls", str(config.data_dir / "fixtures/peer/cert.pem")
        yield "--peer-cert-file", config.peer_tls.cert_file
        yield "--peer-client-cert-file", config.peer_tls.client_cert_file
        yield "--peer-trusted-ca-file", config.peer_tls.trusted_ca_file


def _certificate(flag: str, path: str) -> dict[str, Any]:
    """A file's validity. A chain uses its earliest expiry; a CA bundle, which may keep old CAs, uses its latest."""
    from cryptography import x509

    try:
        found = x509.load_pem_x509_certificates(read_file(flag, path))
    except TlsFileError as error:
        return {"source": flag, "error": str(error)}
    except (ValueError, x509.InvalidVersion):  # the text could quote the file, which may also have the key
        return {"source": flag, "error": f"{flag} cannot be parsed"}
    chosen = (max if flag.endswith("-ca-file") else min)(found, key=lambda each: each.not_valid_after_utc)
    first, last = chosen.not_valid_before_utc, chosen.not_valid_after_utc
    return {"source": flag, "valid_from": first.timestamp(), "valid_until": last.timestamp()}

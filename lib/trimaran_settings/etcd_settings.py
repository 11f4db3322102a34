"""etcd's settings that trimaran names differently or does not have, so that etcd's configurations can be read.

Plain data.
Source: etcd server/embed/config.go and server/etcdmain/config.go, 3.4 to 3.7 (names).
"""

from __future__ import annotations

#: Settings that are, or were, experimental in etcd, and are normal settings here.
ALIASES = {
    "experimental-corrupt-check-time": "corrupt-check-time",
    "experimental-distributed-tracing-address": "distributed-tracing-address",
    "experimental-distributed-tracing-instance-id": "distributed-tracing-instance-id",
    "experimental-distributed-tracing-sampling-rate": "distributed-tracing-sampling-rate",
    "experimental-distributed-tracing-service-name": "distributed-tracing-service-name",
    "experimental-enable-distributed-tracing": "enable-distributed-tracing",
    "experimental-initial-corrupt-check": "initial-corrupt-check",
    "experimental-max-learners": "max-learners",
    "experimental-snapshot-catch-up-entries": "snapshot-catchup-entries",
    "experimental-snapshot-catchup-entries": "snapshot-catchup-entries",
    "experimental-warning-apply-duration": "warning-apply-duration",
    "experimental-warning-unary-request-duration": "warning-unary-request-duration",
    "experimental-watch-progress-notify-interval": "watch-progress-notify-interval",
    "log-output": "log-outputs",
}

#: Sections of etcd's configuration file, with the prefix of the flags for their keys.
SECURITY_BLOCKS = {"client-transport-security": "", "peer-transport-security": "peer-"}
#: The usual keys of those sections.
SECTION_KEYS = ("auto-tls", "cert-file", "client-cert-auth", "key-file", "trusted-ca-file")
#: The flags for keys that do not follow this rule.
SECURITY_KEYS = {
    "client-transport-security": {
        "allowed-cn": "client-cert-allowed-cn",
        "allowed-hostname": "client-cert-allowed-hostname",
    },
    "peer-transport-security": {
        "allowed-cn": "peer-cert-allowed-cn",
        "allowed-hostname": "peer-cert-allowed-hostname",
    },
}

#: Keys that etcd ignores in these sections, but that widely copied files have, and the key that was meant.
MISTAKEN_KEYS = {"ca-file": "trusted-ca-file", "peer-client-cert-auth": "client-cert-auth"}

#: The durations that etcd has too. In its files, a bare number means nanoseconds.
NANOSECONDS = frozenset(
    """
    corrupt-check-time discovery-dial-timeout discovery-keepalive-time discovery-keepalive-timeout
    discovery-request-timeout grpc-keepalive-interval grpc-keepalive-min-time grpc-keepalive-timeout
    warning-apply-duration warning-unary-request-duration watch-progress-notify-interval
    """.split()  # noqa: SIM905
)

#: These settings affect access, data location or cluster identity, so the member refuses to start with any of them.
CRITICAL = frozenset({"discovery", "discovery-config"})
#: With these values, a setting that trimaran does not have changes nothing.
OFF = frozenset({"", "0", "f", "F", "false", "False", "FALSE", "*", "zap", "InitialCorruptCheck=true"})

#: Settings that etcd has and trimaran lacks; reported at startup and ignored.
UNSUPPORTED = CRITICAL | frozenset(
    """
    backend-batch-interval backend-batch-limit backend-bbolt-freelist-type bootstrap-defrag-threshold-megabytes
    client-cert-file client-key-file compact-hash-check-enabled compact-hash-check-time compaction-batch-limit
    compaction-sleep-interval debug discovery-fallback discovery-proxy downgrade-check-time enable-lease-checkpoint
    enable-log-rotation enable-pprof enable-v2 enable-v2v3 feature-gates log-package-levels log-rotation-config-json
    logger max-snapshots max-wals memory-mlock proxy proxy-dial-timeout proxy-failure-wait proxy-read-timeout
    proxy-refresh-interval proxy-write-timeout raft-read-timeout raft-write-timeout skip-client-san-verification
    socket-options socket-reuse-address socket-reuse-port
    stop-grpc-service-on-defrag unsafe-no-fsync v2-deprecation
    """.split()  # noqa: SIM905 - one name per line would take three screens
)

#: Flags among them that need no value on the command line: --debug, or --debug=true.
SWITCHES = frozenset(
    """
    compact-hash-check-enabled debug enable-lease-checkpoint enable-log-rotation enable-pprof enable-v2 memory-mlock
    socket-reuse-address socket-reuse-port stop-grpc-service-on-defrag unsafe-no-fsync
    """.split()  # noqa: SIM905
)


def refusal(place: str, setting: str, value: object) -> str:
    """Why the member cannot start with this setting; empty if the setting can be ignored."""
    if setting not in CRITICAL or str(value) in OFF:
        return ""
    return (
        f"{place}: trimaran does not support {setting}. Ignoring it could make this member accept the wrong clients, "
        "write to the wrong location or join the wrong cluster: remove it; docs/reference/compatibility.md has alternatives"
    )


def own_name(setting: str) -> str:
    """The name that trimaran uses for an etcd setting, even an unsupported one."""
    if setting in ALIASES:
        return ALIASES[setting]
    plain = setting.removeprefix("experimental-")
    return plain if plain in UNSUPPORTED else setting

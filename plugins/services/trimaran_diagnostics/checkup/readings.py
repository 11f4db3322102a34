"""Turns a member's metrics, status and description into a Reading.

Pure. A description (trimaran_diagnostics.description) has its metrics in the form of /metrics, so they share this code.
"""

from __future__ import annotations

import json
import math
from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any

from trimaran.api import messages as pb
from trimaran.api.errors import WRITES_REFUSED
from trimaran_diagnostics.checkup.facts import (
    SLOW_SYNC_S,
    Backup,
    Certificate,
    Clock,
    Counters,
    Earlier,
    Listener,
    Reading,
)

#: A failing backup is tried again within this time.
_BACKUP_RETRY_S = 600


class Metrics:
    def __init__(self, lines: Iterable[tuple[str, Mapping[str, str], float]] = ()) -> None:
        self._samples: dict[str, list[tuple[Mapping[str, str], float]]] = {}
        for name, labels, value in lines:
            if math.isfinite(value):
                self._samples.setdefault(name, []).append((labels, value))

    @classmethod
    def parse(cls, text: str) -> Metrics:
        """Raises ValueError. Skips the RPCs' metrics, which are most of etcd's and slow to parse."""
        from prometheus_client.parser import text_string_to_metric_families  # members do not need it

        kept = "\n".join(line for line in text.split("\n") if line.startswith(("etcd_", "trimaran_", "process_")))
        families = text_string_to_metric_families(kept)
        return cls((each.name, each.labels, each.value) for family in families for each in family.samples)

    def samples(self, name: str) -> list[tuple[Mapping[str, str], float]]:
        return self._samples.get(name, [])

    def number(self, name: str) -> int | None:
        return next((int(value) for _, value in self.samples(name)), None)

    def label(self, name: str, label: str) -> str:
        return next((_text(labels.get(label, "")) for labels, _ in self.samples(name)), "")


def from_metrics(metrics: Metrics, at: float, member_time: float) -> Reading:
    """Build a reading from /metrics. `member_time` is the member's clock, in Unix seconds."""
    has_leader, started = metrics.number("etcd_server_has_leader"), metrics.number("process_start_time_seconds")
    release = metrics.label("trimaran_build_info", "version")
    return Reading(
        at=at,
        version=f"trimaran {release}" if release else metrics.label("etcd_server_version", "server_version"),
        order=metrics.label("trimaran_order_info", "order") or "raft",
        has_leader=None if has_leader is None else bool(has_leader),
        is_leader=bool(metrics.number("etcd_server_is_leader")),
        is_repairing=bool(metrics.number("trimaran_repairing")),
        repairs=int(metrics.number("trimaran_repairs_total") or 0),
        uncompared_s=metrics.number("trimaran_comparison_incomplete_seconds") or 0.0,
        are_writes_stalled=bool(metrics.number("trimaran_writes_stalled")),
        committed=metrics.number("etcd_server_proposals_committed_total"),
        applied=metrics.number("etcd_server_proposals_applied_total"),
        size_bytes=metrics.number("etcd_mvcc_db_total_size_in_bytes"),
        used_bytes=metrics.number("etcd_mvcc_db_total_size_in_use_in_bytes"),
        droppable_bytes=metrics.number("trimaran_droppable_history_bytes") or 0,
        quota_bytes=metrics.number("etcd_server_quota_backend_bytes"),
        revision=metrics.number("etcd_debugging_mvcc_current_revision"),
        compact_revision=metrics.number("etcd_debugging_mvcc_compact_revision"),
        keys=metrics.number("etcd_debugging_mvcc_keys_total"),
        uptime_s=None if started is None else max(member_time - started, 0),
        counters=_counters(metrics),
        backup=_backup(metrics, member_time),
        failing_tasks=[_text(labels["task"]) for labels, value in metrics.samples("trimaran_task_failing") if value],
        settings=_settings(metrics),
    )


def _counters(metrics: Metrics) -> Counters | None:
    changes = metrics.number("etcd_server_leader_changes_seen_total")
    if changes is None:
        return None
    name = "trimaran_shared_log_append_seconds"
    if not metrics.samples(f"{name}_count"):
        name = "etcd_disk_wal_fsync_duration_seconds"
    syncs = metrics.number(f"{name}_count") or 0
    fast = (count for labels, count in metrics.samples(f"{name}_bucket") if float(labels["le"]) >= SLOW_SYNC_S)
    return Counters(changes, syncs, syncs - int(min(fast, default=syncs)))


def _backup(metrics: Metrics, member_time: float) -> Backup | None:
    if not metrics.samples("trimaran_backup_active"):
        return None
    newest = metrics.number("trimaran_backup_newest_timestamp_seconds")
    lag_s = metrics.number("trimaran_backup_lag_seconds") or 0.0
    return Backup(member_time - newest if newest else None, _backup_failures(metrics) > 0, lag_s=lag_s)


def _backup_failures(metrics: Metrics) -> float:
    of_tasks = metrics.samples("trimaran_task_failures_total")
    of_backup = sum(value for labels, value in of_tasks if labels["task"] == "backup")
    return of_backup + (metrics.number("trimaran_backup_failures_total") or 0)


def _settings(metrics: Metrics) -> dict[str, str]:
    rules = metrics.samples("trimaran_policy_rules_info")
    found = {f"the rules of the plugin {labels['plugin']}": f"digest {labels['digest']}" for labels, _ in rules}
    if (quota_bytes := metrics.number("etcd_server_quota_backend_bytes")) is not None:
        found["--quota-backend-bytes"] = str(max(quota_bytes, 0))
    return found


def from_status(status: pb.StatusResponse, at: float) -> Reading:
    """Build a reading for a member without /metrics. It has no version, which would differ from the others' release."""
    return Reading(
        at=at,
        has_leader=bool(status.leader),
        is_leader=status.leader == status.header.member_id,
        committed=status.raftIndex,
        applied=status.raftAppliedIndex,
        size_bytes=status.dbSize,
        used_bytes=status.dbSizeInUse,
        quota_bytes=status.dbSizeQuota or None,
    )


def refusal_in(status: pb.StatusResponse) -> str:
    """Why the member refuses writes; "" if its status names no such reason."""
    return next((each.removeprefix(WRITES_REFUSED) for each in status.errors if each.startswith(WRITES_REFUSED)), "")


def from_description(text: str, at: float) -> tuple[Reading, list[str]]:
    """Parse a member's description, and list the problems with its certificate files. Raises ValueError for another format."""
    try:
        fields = json.loads(text)
        return _described(fields, at), [each["error"] for each in fields["certificates"] if "error" in each]
    except (AttributeError, LookupError, OverflowError, TypeError, ValueError) as error:
        raise ValueError(f"its description has an unknown format ({error!r})") from error


def _described(fields: Mapping[str, Any], at: float) -> Reading:
    if not math.isfinite(fields["time"]):
        raise ValueError("the time is not finite")
    reading, earlier = from_metrics(Metrics(fields["metrics"]), at, fields["time"]), fields["earlier"]
    counters = _counters(Metrics(earlier["metrics"])) if earlier else None
    backup = reading.backup
    if backup is not None and earlier and earlier["age_s"] > _BACKUP_RETRY_S:
        has_failed = _backup_failures(Metrics(fields["metrics"])) > _backup_failures(Metrics(earlier["metrics"]))
        backup = backup._replace(has_failed=has_failed)
    if fields["plugins"]:
        reading = _with_plugins(reading, fields["plugins"])
    return replace(
        reading,
        refusal=_text(fields["refusal"]),
        pause=_text(fields["pause"]),
        is_compacting=fields["is_compacting"],
        uptime_s=float(fields["uptime_s"]),
        earlier=None if counters is None else Earlier(float(earlier["age_s"]), counters),
        clock=Clock(float(fields["clock_offset_s"]), float(fields["clock_error_s"])),
        backup=backup and backup._replace(interval_s=float(fields["backup_interval_s"])),
        settings={**reading.settings, **{name: _text(value) for name, value in fields["settings"].items()}},
        certificates=[
            Certificate(f"of {each['source']}", float(each["valid_from"]), float(each["valid_until"]))
            for each in fields["certificates"]
            if "error" not in each
        ],
        listeners=[
            Listener(each["side"], _text(each["url"])) for each in fields["listeners"] if not each["needs_credentials"]
        ],
    )


def _with_plugins(reading: Reading, fields: Mapping[str, Any]) -> Reading:
    wrappers, backup = list(map(_text, fields["encrypting"])), _text(fields["backup"])
    settings = {"the wrappers that encrypt": ",".join(wrappers) or "none"}
    return replace(
        reading,
        plugins={name: _text(version) for name, version in fields["versions"].items()},
        bypassed_wrappers=wrappers if backup == "plain" else (),
        settings={**reading.settings, **settings, **({"the backup's encryption": backup} if backup else {})},
    )


def _text(value: object) -> str:
    if not isinstance(value, str):
        raise TypeError(f"expected a string, not {type(value).__name__}")
    return value

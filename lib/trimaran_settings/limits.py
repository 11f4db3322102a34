"""A store's quota and retention, which stay until a process passes other values. Pure.

They are the only settings that are inherited. A smaller quota or retention would drop history, and refusing to start
without them would stop the rollback of a release that has added one.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace
from math import inf
from typing import Any, Final, NamedTuple

from trimaran.member.base.config import QUOTA_BYTES, AutoCompactionMode
from trimaran.runtime.base.config import NodeConfig
from trimaran_settings.protections import LIMITS, QUOTA, RETENTION, WHEN_FULL

#: With this retention, history is dropped only when the store is full.
CENTURY_H: Final = 876_000
#: The fields of Limits that each keyword sets.
_FIELDS: Final = {QUOTA: ("quota",), RETENTION: ("retention", "mode", "keeps_history"), WHEN_FULL: ("drops_when_full",)}


class Limits(NamedTuple):
    """The values of those settings."""

    quota: int = 0
    retention: float = 0.0
    mode: AutoCompactionMode = AutoCompactionMode.PERIODIC
    keeps_history: bool = False
    drops_when_full: bool = True

    @staticmethod
    def of(config: NodeConfig) -> Limits:
        return Limits(
            config.quota_backend_bytes,
            config.auto_compaction_retention,
            config.auto_compaction_mode,
            config.keeps_history,
            config.auto_compact_when_full,
        )

    def applied_to(self, config: NodeConfig) -> NodeConfig:
        return replace(
            config,
            quota_backend_bytes=self.quota,
            auto_compaction_retention=self.retention,
            auto_compaction_mode=self.mode,
            keeps_history=self.keeps_history,
            auto_compact_when_full=self.drops_when_full,
        )

    def taking(self, keywords: Collection[str], other: Limits) -> Limits:
        """These limits, with the values that `other` has for the keywords."""
        fields = [field for name in LIMITS if name in keywords for field in _FIELDS[name]]
        return self._replace(**{field: getattr(other, field) for field in fields})

    def keywords(self) -> list[str]:
        """Those that do not have their defaults."""
        return [name for name in LIMITS if self.taking([name], Limits()) != self]

    def is_tighter_than(self, other: Limits) -> bool:
        """Whether these limits may refuse a write, or drop history, that `other` would not."""
        if self._quota_bytes < other._quota_bytes:
            return True
        if self.keeps_history:
            return False
        if other.keeps_history or (self.drops_when_full and not other.drops_when_full):
            return True
        if not self.retention:  # it keeps all that fits
            return False
        is_comparable = other.retention > 0 and self.mode is other.mode
        return not is_comparable or self.retention < other.retention

    @property
    def _quota_bytes(self) -> float:
        """As in etcd, 0 means the default, and a negative number means no limit."""
        if self.quota < 0:
            return inf
        return self.quota or QUOTA_BYTES

    def for_commands(self) -> dict[str, Any]:
        """The keywords for a command's host. It applies no retention: the program's next run does."""
        found: dict[str, Any] = {QUOTA: self.quota} if self.quota else {}
        if self.keeps_history or not self.drops_when_full:
            found[RETENTION] = "0"
        elif self.retention:
            found[RETENTION] = f"{CENTURY_H}h"
        return found

    def as_json(self) -> dict[str, Any]:
        """Release 0.9 inherits nothing, but requires each keyword in here. So it cannot drop history that must stay."""
        is_above_default = self._quota_bytes > QUOTA_BYTES
        required = {QUOTA: is_above_default, RETENTION: self.keeps_history, WHEN_FULL: not self.drops_when_full}
        return self._asdict() | {"mode": self.mode.value} | {name: True for name in required if required[name]}


def parse_limits(record: Mapping[str, Any]) -> Limits:
    """Read the limits from the JSON of `trimaran.settings`. Raises ValueError, KeyError or TypeError."""
    found = record.get("limits", list(record["settings"]))
    if isinstance(found, list):
        return _from_names(found, record["settings"])
    return Limits(
        int(found["quota"]),
        float(found["retention"]),
        AutoCompactionMode(found["mode"]),
        bool(found["keeps_history"]),
        bool(found["drops_when_full"]),
    )


def _from_names(names: list[str], settings: Mapping[str, Any]) -> Limits:
    """Before 0.10, a record has the keywords' names, but not the length of a retention. So all history that fits is kept."""
    limits = Limits(quota=int(settings.get(QUOTA, 0)), drops_when_full=WHEN_FULL not in names)
    if RETENTION not in names:
        return limits
    if settings.get(RETENTION) == "0" and limits.drops_when_full:
        return limits._replace(keeps_history=True)
    return limits._replace(retention=CENTURY_H * 3600.0)

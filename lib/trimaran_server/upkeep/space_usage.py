"""Estimates what fills a member's store, without reading it, and describes it."""

from __future__ import annotations

from math import inf
from typing import Final

from trimaran.member.member import Member
from trimaran.mvcc.values import ENTRY_BYTES
from trimaran_server.upkeep.history_policy import Kept, Usage
from trimaran_server.upkeep.space_alarm import is_automatic
from trimaran_support.sizes import size

#: Records take at most this many times their size in a store. The rest of it is leases, users and empty tables.
_OVERHEAD_MAX: Final = 3
RETENTION_ADVICE: Final = (
    'set auto_compaction_retention to bound the history, such as "1h", '
    "or to 0 to keep all of it until writes fail (docs/tuning.md)"
)


def usage_of(member: Member) -> Usage:
    store, used, quota = member.store, member.used_bytes, member.config.quota_bytes
    old = store.index.old_versions
    history = old.size_bytes(_stub_bytes(member))
    if history and not store.values.has_stubs:
        history = min(_OVERHEAD_MAX * history, used * history // (history + store.values.size_bytes))
    return Usage(old.count, min(history, used), used, quota if quota > 0 else inf)


def droppable_bytes(member: Member) -> int:
    """The history that the member will drop when a write needs the space. Too much would silence the quota's alert."""
    if not member.config.compacts_when_full:
        return 0
    store, estimate = member.store, usage_of(member).history_bytes
    if not store.values.has_stubs:
        return estimate
    # The estimate assumes values of equal size, so only what is certain counts.
    seen_bytes = store.index.old_versions.size_bytes(ENTRY_BYTES)
    live_bytes_max = len(store.index.live) * member.config.max_request_bytes
    return min(estimate, max(seen_bytes, member.used_bytes - live_bytes_max))


def live_bytes_min(member: Member) -> int:
    """A lower bound for the current keys: their cached values; 0 if those exceed the measured size."""
    cached_bytes = member.store.values.size_bytes - ENTRY_BYTES * len(member.store.index.live)
    return cached_bytes if 0 < cached_bytes <= member.used_bytes else 0


def tombstone_bytes(member: Member) -> int:
    """An upper bound for the history that is left after a compaction at the current revision. O(n) in deleted keys."""
    size_bytes = _OVERHEAD_MAX * sum(len(key) + ENTRY_BYTES for key in member.store.index.older)
    return min(size_bytes, member.used_bytes - live_bytes_min(member))


def _stub_bytes(member: Member) -> int:
    """The average size of the records whose values are not in memory."""
    store, old = member.store, member.store.index.old_versions
    unexplained = member.used_bytes - old.size_bytes(0) - store.values.size_bytes
    return max(1, unexplained // max(1, old.stubs + len(store.index.live)))


def revision_keeping(member: Member, usage: Usage, kept: Kept) -> int:
    old, stub_bytes = member.store.index.old_versions, _stub_bytes(member)
    revision = old.revision_keeping_count(kept.versions)
    if kept.size_bytes >= usage.history_bytes:
        return revision
    size_bytes = int(old.size_bytes(stub_bytes) * kept.size_bytes / usage.history_bytes)
    return max(revision, old.revision_keeping_bytes(size_bytes, stub_bytes))


def advice_when_full(member: Member) -> str:
    usage, config = usage_of(member), member.config
    quota = size(config.quota_bytes) if config.quota_bytes > 0 else "unlimited"
    remedy = "Delete keys (`trimaran usage` shows the largest prefixes)"
    about = "very roughly" if member.store.values.has_stubs else "about"
    if member.store.values.has_stubs and usage.old_versions:  # the estimate assumes values of equal size
        remedy += ", drop history with compact() or a short auto_compaction_retention"
    elif usage.history_bytes > usage.live_bytes:
        remedy = "Drop history with compact() or a short auto_compaction_retention"
    elif not config.compacts_when_full:
        remedy += " and compact()"
    afterwards = "writes then resume automatically" if is_automatic(member) else "then run `trimaran alarm disarm`"
    return (
        f"the quota is {quota}; current keys ({len(member.store.index.live):,}) and leases take {about} "
        f"{size(usage.live_bytes)}, and the history ({usage.old_versions:,} old versions) {about} "
        f"{size(usage.history_bytes)}. {remedy}, or raise quota_backend_bytes; {afterwards}"
    )

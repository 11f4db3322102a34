"""Reads the buckets of a damaged state, and keeps of each what can be trusted. Users and roles are in access.py.

A bucket has one checksum, so one changed byte casts doubt on all of its pairs.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from struct import Struct
from typing import Final

from trimaran.hooks.storage import StateStore
from trimaran.mvcc.checksums import BucketChecksums
from trimaran.mvcc.store import FINISHED_COMPACT_KEY, SCHEDULED_COMPACT_KEY
from trimaran.state import alarms, auth, leases, membership, meta, times
from trimaran.state.checksum_summary import Summary
from trimaran.state.cluster_version import VERSION_KEY, decode_version, encode_version, objection
from trimaran.state.version import VERSIONS, Version
from trimaran_cli.salvage.report import DAMAGE, Report, SalvageError

AUTH_BUCKETS: Final = (auth.BUCKET, auth.USERS_BUCKET, auth.ROLES_BUCKET)
#: The TTL of a lease whose own is lost: long enough for an operator to read the report.
LOST_LEASE_TTL_S: Final = 3600
_KNOWN: Final = (meta.BUCKET, leases.BUCKET, alarms.BUCKET, times.BUCKET, membership.MEMBERS_BUCKET, *AUTH_BUCKETS)
#: The granted and the remaining TTL. A generation may follow.
_LEASE: Final = Struct(">qq")
_ID_BYTES: Final = 8
_APPLIED_BYTES: Final = 16
#: A higher revision in a damaged bucket is not believed.
_REVISION_MAX: Final = 1 << 38


@dataclass(slots=True)
class Buckets:
    """`damaged` are known to be wrong. A bucket that is not `verified` either has no checksum."""

    pairs: dict[str, dict[bytes, bytes]] = field(default_factory=dict)
    verified: set[str] = field(default_factory=set)
    damaged: set[str] = field(default_factory=set)

    @property
    def is_verified(self) -> bool:
        return self.verified == self.pairs.keys()

    @property
    def applied(self) -> tuple[int, int] | None:
        """Index and term; None if they cannot be read."""
        value = self.pairs[meta.BUCKET].get(meta.APPLIED_KEY, b"")
        return meta.decode_applied(value) if len(value) == _APPLIED_BYTES else None

    @property
    def version(self) -> Version:
        """The cluster version. Raises SalvageError for that of a newer release."""
        value = self.pairs[meta.BUCKET].get(VERSION_KEY)
        if meta.BUCKET not in self.verified:
            return next((each for each in VERSIONS if encode_version(each) == value), VERSIONS[-1])
        version = VERSIONS[0] if value is None else decode_version(value)
        if reason := objection(version):
            raise SalvageError(reason)
        return version

    def compacted(self, key: bytes = SCHEDULED_COMPACT_KEY) -> int:
        """The revision of the last compaction that was scheduled, or finished; 0 for none."""
        stored = (self.pairs[meta.BUCKET].get(each, b"") for each in (key, FINISHED_COMPACT_KEY))
        revision = max(int.from_bytes(value[:8]) for value in stored)
        return revision if meta.BUCKET in self.verified or revision < _REVISION_MAX else 0


def read_buckets(store: StateStore, summary: Summary | None, report: Report) -> Buckets:
    found = Buckets()
    for name in sorted({*_KNOWN, *(summary.buckets if summary else ())} - {membership.REMOVED_BUCKET}):
        found.pairs[name] = {}
        if summary is not None and name not in summary.buckets:
            found.verified.add(name)
            continue
        try:
            pairs = list(store.scan(name))
            total = BucketChecksums(pairs).total
        except DAMAGE as error:
            report.add_error(error)
            found.damaged.add(name)
            continue
        found.pairs[name] = {key: value for key, value in pairs if isinstance(key, bytes) and isinstance(value, bytes)}
        if summary is not None and total == summary.buckets[name]:
            found.verified.add(name)
        elif summary is not None:
            report.add_error(f"the bucket {name!r} does not match its checksum")
            found.damaged.add(name)
    return found


def trusted_pairs(buckets: Buckets, report: Report) -> dict[str, dict[bytes, bytes]]:
    """Without the membership, which a new cluster does not need, and without what access.py and `kept_leases` decide."""
    own = {meta.BUCKET, leases.BUCKET, membership.MEMBERS_BUCKET, *AUTH_BUCKETS}
    kept = {name: dict(buckets.pairs[name]) for name in buckets.verified - own}
    for name in sorted(buckets.pairs.keys() - buckets.verified - own):
        if name in buckets.damaged or buckets.pairs[name]:
            what = {times.BUCKET: "the times of revisions", alarms.BUCKET: "the alarms"}.get(
                name, f"the pairs in {name!r}"
            )
            report.notes.append(f"{what} could not be verified, and were left out")
    kept[meta.BUCKET] = dict(buckets.pairs[meta.BUCKET]) if meta.BUCKET in buckets.verified else {}
    kept[meta.BUCKET][VERSION_KEY] = encode_version(buckets.version)
    if times.BUCKET not in kept:
        kept[meta.BUCKET].pop(times.SETBACKS_KEY, None)
    return kept


def kept_leases(buckets: Buckets, leased: Iterable[tuple[bytes, int]], report: Report) -> dict[bytes, bytes]:
    """The valid leases, and a new one for each that a key names but that is missing."""
    kept = {key: value for key, value in buckets.pairs[leases.BUCKET].items() if _is_lease(key, value)}
    is_damaged = leases.BUCKET in buckets.damaged
    if is_damaged:
        report.changes.append("the leases are damaged: some may be missing, or have a wrong TTL")
        # A wrong deadline could delete the keys before anyone has looked at them.
        kept = {key: leases.restored_value(value, b"") for key, value in kept.items()}
    made: dict[bytes, bytes] = {}
    for key, lease in leased:
        stored = lease.to_bytes(_ID_BYTES, signed=True)
        if stored not in kept:
            made[stored] = _LEASE.pack(LOST_LEASE_TTL_S, 0)
            report.doubtful.setdefault(
                key, f"its lease {stored.hex()} was lost, and now has {LOST_LEASE_TTL_S} seconds"
            )
        elif is_damaged:
            report.doubtful.setdefault(key, f"its lease {stored.hex()} may have a wrong TTL")
    return kept | made


def _is_lease(key: bytes, value: bytes) -> bool:
    if len(key) != _ID_BYTES or not any(key) or len(value) not in leases.VALUE_SIZES:
        return False
    ttl, remaining = _LEASE.unpack_from(value)
    return bool(0 <= remaining <= leases.MAX_TTL_S and 0 < ttl <= leases.MAX_TTL_S)

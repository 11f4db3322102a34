"""What a member notes of its state at a COMPARE entry. All members apply that entry at the same point, so they must agree.

Keys are hashed later, up to the mark's revision. Everything else has no history, and is captured here.
"""

from __future__ import annotations

from collections.abc import Generator
from dataclasses import dataclass
from hashlib import sha256
from typing import Final

from trimaran.mvcc.store import Store
from trimaran.state.alarms import Alarms
from trimaran.state.auth import AuthState
from trimaran.state.leases import Lease, Lessor
from trimaran.state.membership import Membership

#: Marks that a member keeps. Each member of a cluster that starts makes one.
MARKS_MAX: Final = 9
_SLICE_LEASES: Final = 2_000
_DIGEST_BYTES: Final = 8


@dataclass(eq=False)
class Mark:
    """`leases` are hashed in slices, because they may be many. Their IDs and granted TTLs never change."""

    revision: int
    others_digest: int
    leases: list[Lease]

    def digest(self) -> Generator[None, None, int]:
        """64 bits for everything but the keys. It does not depend on the order of the leases."""
        total = self.others_digest
        for at in range(0, len(self.leases), _SLICE_LEASES):
            total += sum(_digest(b"%d %d" % (lease.id, lease.ttl)) for lease in self.leases[at : at + _SLICE_LEASES])
            yield
        return total % (1 << 8 * _DIGEST_BYTES)


def take_mark(store: Store, lessor: Lessor, auth: AuthState, members: Membership, alarms: Alarms) -> Mark:
    listed = [(each.id, each.is_learner, sorted(url.encode() for url in each.peer_urls)) for each in members.all()]
    plain = repr((store.revision, store.compact_revision, listed, alarms.active())).encode()
    parts = [b"%d:%b" % (len(part), part) for part in (plain, *auth.encoded())]
    return Mark(store.revision, _digest(b"".join(parts)), list(lessor.all()))


def _digest(data: bytes) -> int:
    return int.from_bytes(sha256(data).digest()[:_DIGEST_BYTES])

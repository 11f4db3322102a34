"""The base of fencing tokens. A token is this base plus the create revision of the holder's key.

A store that has lost its last revisions uses them again, so it takes a new base from the clock. A restore only marks that
as *due*, and the first write sets it. So members that were restored at different times have the same state, and a standby
that waits for long still gets the highest tokens.
Invariants: the base is 0 until the first restore, and is lower only during a downgrade. A token is about the microseconds since
1970 of the base's time, so a double holds it exactly. No store makes a revision per microsecond, so a later base exceeds
every token of an earlier one, even if the restored state has never seen that one.
"""

from __future__ import annotations

from struct import Struct
from typing import Final

from trimaran.mvcc.batch import WriteBatch
from trimaran.state import meta
from trimaran.state.entry import EntryError
from trimaran.state.membership import Membership

KEY: Final = b"trimaranTokenBase"
#: The ban of this name records that a downgrade has dropped a base. No member can have it.
_WAS_DROPPED: Final = "\0token base"
#: How far the base rises if the clock is behind it: more revisions than a restore is likely to lose.
_STEP: Final = 1_000_000_000
#: The stored value has the base, and whether a new one is due. An entry has the Unix time in microseconds, and `is_forced`.
_LAYOUT: Final = Struct(">q?")


def encode_renewal(unix_time: float, *, is_forced: bool = False) -> bytes:
    """The body of TOKEN_BASE. Unless it `is_forced`, it has an effect only while a new base is due."""
    return _LAYOUT.pack(int(unix_time * 1_000_000), is_forced)


def marked_due(stored: bytes | None) -> bytes:
    """The stored value for a restored state. Raises EntryError."""
    return _LAYOUT.pack(TokenBase(stored).value, True)


def _decode(data: bytes) -> tuple[int, bool]:
    if len(data) != _LAYOUT.size:
        raise EntryError(f"malformed base of fencing tokens, with {len(data)} bytes")
    number, flag = _LAYOUT.unpack(data)
    return number, flag


class TokenBase:
    def __init__(self, stored: bytes | None = None) -> None:
        """Raises EntryError."""
        self.value = 0
        self.is_due = False
        if stored is not None:
            self.value, self.is_due = _decode(stored)

    def apply(self, body: bytes, revision: int, batch: WriteBatch) -> None:
        """Apply TOKEN_BASE. Raises EntryError."""
        unix_us, is_forced = _decode(body)
        if self.is_due or is_forced:
            self.renew(unix_us, revision, batch)

    def renew(self, unix_us: int, revision: int, batch: WriteBatch) -> None:
        by_clock = unix_us - revision
        if by_clock > self.value:
            self.value = by_clock
        else:
            self.value += _STEP
        self.is_due = False
        batch.put(meta.BUCKET, KEY, _LAYOUT.pack(self.value, False))

    def leave_version(self, members: Membership, batch: WriteBatch) -> None:
        """For a downgrade: the older release must not find the key, but keeps a ban without looking at it."""
        if self.value or self.is_due:
            self.value = 0
            self.is_due = False
            batch.delete(meta.BUCKET, KEY)
            members.set_banned(_WAS_DROPPED, True, batch)

    def enter_version(self, members: Membership, batch: WriteBatch) -> None:
        """After a cancelled downgrade, or the next upgrade, tokens must again exceed those of the dropped base."""
        if members.is_banned(_WAS_DROPPED):
            members.set_banned(_WAS_DROPPED, False, batch)
            self.is_due = True
            batch.put(meta.BUCKET, KEY, _LAYOUT.pack(self.value, True))

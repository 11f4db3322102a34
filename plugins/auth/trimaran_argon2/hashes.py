"""Identifies the format of a stored password hash: Argon2id in libsodium's format, or bcrypt as in etcd.

Pure. Owns the limits for the cost of a check. The cost is written in the hash itself, and hashes are replicated state,
so a hash with a higher cost is never checked. Knows neither library.
Invariant: for any input, the result is a known format with costs within the limits, or None.
Source: the PHC string format (Argon2); golang.org/x/crypto/bcrypt (the format of etcd's hashes).
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Final

#: 2^16 rounds take seconds. etcd uses 2^10 unless --bcrypt-cost sets another value.
BCRYPT_COST_MAX: Final = 16
BCRYPT_COST_MIN: Final = 4
_LANES_MAX: Final = 8

#: libsodium always makes 16 bytes of salt (22 characters) and 32 bytes of hash (43). `\Z`, because `$` allows a
#: newline.
_ARGON2ID = re.compile(
    rb"\$argon2id\$v=19\$m=([1-9][0-9]{0,9}),t=([1-9][0-9]{0,9}),p=([1-9])\$[A-Za-z0-9+/]{22}\$[A-Za-z0-9+/]{43}\Z"
)
_BCRYPT = re.compile(rb"\$2[aby]\$([0-3][0-9])\$[./A-Za-z0-9]{53}\Z")


@dataclass(frozen=True, slots=True)
class Argon2id:
    passes: int
    memory_bytes: int
    lanes: int

    def within(self, passes_max: int, memory_bytes_max: int) -> bool:
        return self.passes <= passes_max and self.memory_bytes <= memory_bytes_max and self.lanes <= _LANES_MAX


@dataclass(frozen=True, slots=True)
class Bcrypt:
    cost: int

    @property
    def bounded(self) -> bool:
        return BCRYPT_COST_MIN <= self.cost <= BCRYPT_COST_MAX


def read(kept: bytes) -> Argon2id | Bcrypt | None:
    if found := _ARGON2ID.match(kept):
        memory_kib, passes, lanes = map(int, found.groups())
        return Argon2id(passes, memory_kib * 1024, lanes)
    if found := _BCRYPT.match(kept):
        return Bcrypt(int(found[1]))
    return None

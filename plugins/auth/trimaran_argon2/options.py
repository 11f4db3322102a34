"""The cost of a hash: libsodium's names, or numbers within limits.

Source: libsodium's documentation of crypto_pwhash (the named limits); RFC 9106 (Argon2).
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from nacl.pwhash import argon2id

from trimaran_argon2.hashes import BCRYPT_COST_MAX, BCRYPT_COST_MIN

OPSLIMIT_NAMES: Final = {"interactive": argon2id.OPSLIMIT_INTERACTIVE, "moderate": argon2id.OPSLIMIT_MODERATE}
MEMLIMIT_NAMES: Final = {"interactive": argon2id.MEMLIMIT_INTERACTIVE, "moderate": argon2id.MEMLIMIT_MODERATE}

#: Four times libsodium's `sensitive`. To increase the cost further, use more memory instead of more passes.
OPSLIMIT_MAX: Final = 16
#: libsodium's `sensitive`, and the limit for each of the kernel's password threads.
MEMLIMIT_MAX: Final = 1 << 30


@dataclass(frozen=True, slots=True)
class Argon2Options:
    """Password hashing. Changes apply to new passwords only.

    Attributes:
        opslimit: passes over the memory: `"interactive"` (2), `"moderate"` (3), or 1 to 16.
        memlimit: memory for each hash: `"interactive"` (64 MiB), `"moderate"` (256 MiB), or 8192 bytes to 1 GiB.
        new_hashes: `"argon2id"`, or `"bcrypt"` if the users will later move to an etcd cluster. bcrypt is weaker: it
            uses only the first 72 bytes of a password, and ignores trailing zero bytes.
        bcrypt_cost: the cost of new bcrypt hashes, 4 to 16.
    """

    opslimit: int | str = "interactive"
    memlimit: int | str = "interactive"
    new_hashes: str = "argon2id"
    bcrypt_cost: int = 10

    def __post_init__(self) -> None:
        if self.new_hashes not in ("argon2id", "bcrypt"):
            raise ValueError(f"new_hashes is {self.new_hashes!r}; expected argon2id or bcrypt")
        if not (isinstance(self.bcrypt_cost, int) and BCRYPT_COST_MIN <= self.bcrypt_cost <= BCRYPT_COST_MAX):
            raise ValueError(
                f"bcrypt_cost is {self.bcrypt_cost!r}; expected a number from {BCRYPT_COST_MIN} to {BCRYPT_COST_MAX}"
            )
        _number("opslimit", self.opslimit, OPSLIMIT_NAMES, argon2id.OPSLIMIT_MIN, OPSLIMIT_MAX)
        _number("memlimit", self.memlimit, MEMLIMIT_NAMES, argon2id.MEMLIMIT_MIN, MEMLIMIT_MAX)

    @property
    def passes(self) -> int:
        return _number("opslimit", self.opslimit, OPSLIMIT_NAMES, argon2id.OPSLIMIT_MIN, OPSLIMIT_MAX)

    @property
    def memory_bytes(self) -> int:
        return _number("memlimit", self.memlimit, MEMLIMIT_NAMES, argon2id.MEMLIMIT_MIN, MEMLIMIT_MAX)


def _number(option: str, value: int | str, names: Mapping[str, int], least: int, most: int) -> int:
    if isinstance(value, str) and value.isdecimal():  # from a flag or a variable
        value = int(value)
    found = names.get(value) if isinstance(value, str) else value
    if isinstance(found, int) and not isinstance(found, bool) and least <= found <= most:
        return found
    raise ValueError(f"{option} is {value!r}; expected {' or '.join(names)}, or a number from {least} to {most}")

"""The users in an htpasswd file: a name, a colon and a bcrypt hash on each line.

Pure. Accepts files as saved by editors and on Windows. Any other content is an error that gives the line number.
Invariant: errors never quote the file, because any part may be a password or a hash.
Source: Apache's htpasswd and mod_authn_file (comments, blanks, what follows a second colon); crypt_blowfish (the last
character of a salt has two bits).
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from trimaran_support.text import NotTextError, text_of

#: `htpasswd -C` allows 4 to 17, and defaults to 5.
COST_MIN: Final = 4
COST_MAX: Final = 17

_BCRYPT = re.compile(r"\$2[aby]\$([0-9]{2})\$[./A-Za-z0-9]{21}[.Oeu][./A-Za-z0-9]{31}")
#: Prefixes of the other formats that `htpasswd` writes.
_FORMATS: Final = {"$apr1$": "MD5", "$1$": "MD5", "{SHA}": "SHA-1", "$5$": "SHA-256", "$6$": "SHA-512"}


class FileError(Exception):
    """The file cannot be used. The message says where, why, and what to do."""


@dataclass(frozen=True, slots=True)
class Users:
    """`hashes` by name. `cost_max` is the highest cost among them."""

    hashes: Mapping[str, bytes]
    cost_max: int


def read_users(content: bytes) -> Users:
    """Raises FileError."""
    hashes: dict[str, bytes] = {}
    numbers: dict[str, int] = {}
    cost_max = COST_MIN
    for number, line in enumerate(re.split(r"\r\n|\r|\n", _text(content)), 1):
        line = line.strip()
        if not line or line.startswith("#"):
            continue
        name, colon, rest = line.partition(":")
        name, kept = name.strip(), rest.partition(":")[0].strip()
        if not (name and colon):
            raise FileError(f"line {number} is not of the form USER:HASH: write it with `htpasswd -B FILE USER`")
        if name in numbers:
            raise FileError(f"line {number} repeats the user from line {numbers[name]}: remove one of them")
        cost_max = max(cost_max, _cost(kept, number))
        hashes[name], numbers[name] = kept.encode("ascii"), number
    return Users(hashes, cost_max)


def _cost(kept: str, number: int) -> int:
    found = _BCRYPT.fullmatch(kept)
    if found is None:
        raise FileError(f"line {number} has {_form(kept)}: set the password again with `htpasswd -B FILE USER`")
    cost = int(found[1])
    if not COST_MIN <= cost <= COST_MAX:
        raise FileError(
            f"line {number} has a bcrypt hash of cost {cost}, but only {COST_MIN} to {COST_MAX} is supported: set the "
            "password again with `htpasswd -B -C 10 FILE USER`"
        )
    return cost


def _form(kept: str) -> str:
    for beginning, name in _FORMATS.items():
        if kept.startswith(beginning):
            return f"a hash in the {beginning} format ({name}), but only bcrypt is accepted"
    if kept.startswith("$2"):
        return "an incomplete bcrypt hash"
    return "a crypt hash, plain text or nothing instead of a bcrypt hash"


def _text(content: bytes) -> str:
    try:
        return text_of(content)
    except NotTextError as error:
        raise FileError(f"line {error.line} {error}") from None

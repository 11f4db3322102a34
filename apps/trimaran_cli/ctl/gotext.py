"""Quoted strings, durations and sizes as Go's fmt and strconv format them, and etcdctl's line splitting.

Pure.
Source: Go strconv/quote.go, time/format of Duration.String; etcd etcdctl/ctlv3/command/util.go (Argify).
"""

from __future__ import annotations

import re

from trimaran.api.gotext import quote as quote
from trimaran_support.sizes import size as size

_UNESCAPES = {"a": 7, "b": 8, "f": 12, "n": 10, "r": 13, "t": 9, "v": 11, "\\": 92, "'": 39, '"': 34}
_ESCAPE = re.compile(r"\\(?:x([0-9a-fA-F]{2})|([0-7]{3})|u([0-9a-fA-F]{4})|U([0-9a-fA-F]{8})|(.))", re.DOTALL)
#: A quoted string in the form that %q reads.
QUOTED = r'(?:"(?:[^"\\]|\\.)*"|`[^`]*`)'
_WORD = re.compile(r"\"(?:[^\"\\]|\\.)*\"|'[^']*'|[^'\"\s]\S*[^'\"\s]?")


def unquote(text: str) -> bytes:
    """The value of a string in quotes or backquotes. Raises ValueError."""
    if text.startswith("`"):
        return text[1:-1].encode(errors="surrogateescape")
    found, at, body = bytearray(), 0, text[1:-1]
    for escape in _ESCAPE.finditer(body):
        found += body[at : escape.start()].encode(errors="surrogateescape") + _unescaped(escape)
        at = escape.end()
    return bytes(found) + body[at:].encode(errors="surrogateescape")


def _unescaped(escape: re.Match[str]) -> bytes:
    hexadecimal, octal, short, long, simple = escape.groups()
    if hexadecimal or octal:
        number = int(hexadecimal, 16) if hexadecimal else int(octal, 8)
        if number > 255:
            raise ValueError(f"{escape[0]} is not a byte")
        return bytes([number])
    if short or long:
        return chr(int(short or long, 16)).encode()
    if simple not in _UNESCAPES:
        raise ValueError(f"{escape[0]} is not a valid escape")
    return bytes([_UNESCAPES[simple]])


def split_line(line: str) -> list[str]:
    """Split a line into words; a quoted part is one word. Raises ValueError."""
    return [_bare(word) for word in _WORD.findall(line)]


def _bare(word: str) -> str:
    if word.startswith("'"):
        return word[1:-1]
    return unquote(word).decode(errors="surrogateescape") if word.startswith('"') else word


def duration(seconds: float) -> str:
    """Formatted as Go prints a time.Duration: 1.5ms, 2m0.25s."""
    nanoseconds = round(seconds * 1e9)
    if nanoseconds == 0:
        return "0s"
    for unit, scale in (("ns", 1), ("µs", 10**3), ("ms", 10**6)):
        if nanoseconds < scale * 1000:
            return _decimal(nanoseconds, scale) + unit
    minutes, rest = divmod(nanoseconds, 60 * 10**9)
    hours, minutes = divmod(minutes, 60)
    text = _decimal(rest, 10**9) + "s"
    if hours:
        return f"{hours}h{minutes}m{text}"
    return f"{minutes}m{text}" if minutes else text


def _decimal(number: int, unit: int) -> str:
    whole, part = divmod(number, unit)
    digits = str(part).zfill(len(str(unit)) - 1).rstrip("0") if part else ""
    return f"{whole}.{digits}" if digits else str(whole)


def boolean(value: bool) -> str:
    return "true" if value else "false"

"""Escapes users' text for errors, logs and terminals. Source for `quote`: Go strconv/quote.go."""

from __future__ import annotations

_ESCAPES = {7: "\\a", 8: "\\b", 9: "\\t", 10: "\\n", 11: "\\v", 12: "\\f", 13: "\\r", 34: '\\"', 92: "\\\\"}


def quote(text: bytes | str) -> str:
    r"""Go's %q: printable characters unchanged, others escaped; bytes that are not UTF-8 each as \x and two digits."""
    if isinstance(text, bytes):
        text = text.decode(errors="surrogateescape")
    return '"' + "".join([_quoted(char) for char in text]) + '"'


def escaped(text: str) -> str:
    """Replace unprintable characters with Python's escape sequences, without adding quotes."""
    return "".join([char if char.isprintable() else ascii(char)[1:-1] for char in text])


def _quoted(char: str) -> str:
    number = ord(char)
    if number in _ESCAPES:
        return _ESCAPES[number]
    if 0xDC80 <= number <= 0xDCFF:  # a byte that is not UTF-8
        return f"\\x{number - 0xDC00:02x}"
    if char.isprintable():
        return char
    if number < 0x20 or number == 0x7F:
        return f"\\x{number:02x}"
    return f"\\u{number:04x}" if number < 0x10000 else f"\\U{number:08x}"

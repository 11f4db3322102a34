"""Decodes text files: UTF-8, or the encoding given by a byte-order mark. The locale does not matter."""

from __future__ import annotations

import codecs
import unicodedata


class NotTextError(ValueError):
    """The file is not valid text. The message is worded to follow "line 3", and `line` is that number."""

    def __init__(self, line: int, reason: str) -> None:
        super().__init__(f"{reason}: save the file as UTF-8")
        self.line = line
        self.reason = reason

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.line, self.reason)


def is_utf16(content: bytes) -> bool:
    """Whether it begins with a byte-order mark of UTF-16."""
    return content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))


def without_bom(content: bytes) -> bytes:
    """As UTF-8 if it begins with a byte-order mark; otherwise unchanged, because it need not be text."""
    return content.decode("utf-16", "replace").encode() if is_utf16(content) else content.removeprefix(codecs.BOM_UTF8)


def text_of(content: bytes) -> str:
    """Decode UTF-8, or UTF-16 with a byte-order mark. Raises NotTextError."""
    encoding = "utf-16" if is_utf16(content) else "utf-8-sig"
    try:
        text = content.decode(encoding)
    except UnicodeDecodeError as error:
        reason = "is not UTF-8" if encoding == "utf-8-sig" else "is truncated or malformed UTF-16"
        raise NotTextError(content.count(b"\n", 0, error.start) + 1, reason) from None
    if "\0" in text:
        line = text.count("\n", 0, text.index("\0")) + 1
        raise NotTextError(line, "contains NUL bytes, like UTF-16 without a byte-order mark")
    return text


def invisible_note(text: str, tab_line: int = 0) -> str:
    """Text to append to an error: the first invisible characters outside comments. Tabs count only on `tab_line`."""
    notes = []
    for number, line in enumerate(text.split("\n"), 1):
        for each in dict.fromkeys(line.partition("#")[0].removesuffix("\r")):
            if not each.isprintable() and (each != "\t" or number == tab_line):
                name = "tab" if each == "\t" else unicodedata.name(each, "unnamed").lower()
                notes.append(f"line {number} has an invisible character: {name} (U+{ord(each):04X})")
    return f" ({'; '.join(notes[:3])}; use plain spaces)" if notes else ""

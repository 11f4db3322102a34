"""Decodes text files: UTF-8, with or without a byte-order mark. The locale does not matter."""

from __future__ import annotations

import unicodedata


class NotTextError(ValueError):
    """The file is not valid text. The message is worded to follow "line 3", and `line` is that number."""

    def __init__(self, line: int, reason: str) -> None:
        super().__init__(f"{reason}: save the file as UTF-8")
        self.line = line
        self.reason = reason

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.line, self.reason)


def text_of(content: bytes) -> str:
    """Decode UTF-8, and drop a byte-order mark. Raises NotTextError, also for a NUL byte."""
    try:
        text = content.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        raise NotTextError(error.object.count(b"\n", 0, error.start) + 1, "is not UTF-8") from None
    if "\0" in text:  # ASCII in a wider encoding would otherwise pass as other text
        line = text.count("\n", 0, text.index("\0")) + 1
        raise NotTextError(line, "contains NUL bytes, so it is not UTF-8")
    return text


def encoding_note(content: bytes) -> str:
    """Text to append to the error about a file that may be binary, such as a key. Empty if it is UTF-8."""
    try:
        text_of(content)
    except NotTextError:
        return " (if it is text, it is not UTF-8: save the file as UTF-8)"
    return ""


def invisible_note(text: str, tab_line: int = 0) -> str:
    """Text to append to an error: the first invisible characters outside comments. Tabs count only on `tab_line`."""
    notes = []
    for number, line in enumerate(text.split("\n"), 1):
        for each in dict.fromkeys(line.partition("#")[0].removesuffix("\r")):
            if not each.isprintable() and (each != "\t" or number == tab_line):
                name = "tab" if each == "\t" else unicodedata.name(each, "unnamed").lower()
                notes.append(f"line {number} has an invisible character: {name} (U+{ord(each):04X})")
    return f" ({'; '.join(notes[:3])}; use plain spaces)" if notes else ""

"""Reads a large JSON document piece by piece, wherever its line breaks are.

The caller walks the outer objects and lists, and the json module decodes the values in them.
Invariant: memory follows the largest such value, not the document.
"""

from __future__ import annotations

import codecs
import json
import re
from collections.abc import Iterator
from typing import IO, Any, Final

CHUNK_BYTES: Final = 256 * 1024
_VALUE_CHARACTERS_MAX: Final = 256 * 1024 * 1024
#: This close to the end of the buffer, a number, a literal or an escape may continue in the next chunk.
_LOOKAHEAD: Final = 16
_TOKEN: Final = re.compile(r"[^ \t\r\n]")
_TRUNCATED: Final = "unexpected end of the file: it is empty or truncated"


class JsonReader:
    """Reads UTF-8. Raises OSError, or ValueError for a mistake at `line`."""

    def __init__(self, source: IO[bytes]) -> None:
        self.line = 1
        self._source = source
        self._json = json.JSONDecoder(object_pairs_hook=_unique_fields)
        self._decoder = codecs.getincrementaldecoder("utf-8-sig")()
        self._text = ""
        self._at = 0
        self._ended = False

    def items(self, opening: str, closing: str) -> Iterator[None]:
        """Yields before each item of a list or an object; the caller then reads the item."""
        self.expect(opening)
        if self._peek() == closing:
            self.expect(closing)
            return
        yield
        while self.expect(",", closing) == ",":
            if self._peek() == closing:
                raise ValueError(f"remove the comma before {closing!r}")
            yield

    def expect(self, *tokens: str) -> str:
        found = self._peek()
        if found not in tokens:
            raise ValueError(f"expected {' or '.join(map(repr, tokens))}, found {found!r}" if found else _TRUNCATED)
        self._at += 1
        return found

    def expect_end(self) -> None:
        if self._peek():
            raise ValueError("unexpected text after the end of the JSON object")

    def value(self) -> Any:
        self._peek()
        while True:
            try:
                value, end = self._json.raw_decode(self._text, self._at)
            except json.JSONDecodeError as error:
                is_open = error.msg.startswith("Unterminated string") or error.pos == len(self._text)
                if self._ended or not (is_open or error.pos + _LOOKAHEAD > len(self._text)):
                    self._advance(error.pos)
                    reason = _TRUNCATED if is_open else f"invalid JSON: {error.msg.removesuffix(' at')}"
                    raise ValueError(reason) from None
            except RecursionError:
                raise ValueError("JSON is nested too deeply") from None
            else:
                if self._ended or end + _LOOKAHEAD <= len(self._text):
                    self._advance(end)
                    return value
            self._fill()

    def _peek(self) -> str:
        """The next character after any whitespace; empty at the end."""
        while not (found := _TOKEN.search(self._text, self._at)):
            self._advance(len(self._text))
            if self._ended:
                return ""
            self._fill()
        self._advance(found.start())
        return found[0]

    def _advance(self, to: int) -> None:
        self.line += self._text.count("\n", self._at, to)
        self._at = to

    def _fill(self) -> None:
        rest = self._text[self._at :]
        if len(rest) > _VALUE_CHARACTERS_MAX:
            raise ValueError(f"an entry has more than {_VALUE_CHARACTERS_MAX:,} characters")
        data = self._source.read(max(CHUNK_BYTES, len(rest)))  # doubling keeps the cost of a long value linear
        self._ended = not data
        try:
            text = self._decoder.decode(data, self._ended)
        except UnicodeDecodeError as error:
            self.line += rest.count("\n") + error.object.count(b"\n", 0, error.start)
            raise ValueError(_TRUNCATED if self._ended else "the text is not UTF-8: save the file as UTF-8") from None
        if "\0" in text:
            raise ValueError("the text contains NUL bytes, so it is not UTF-8: save the file as UTF-8")
        self._text, self._at = rest + text, 0


def _unique_fields(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    fields = dict(pairs)
    if len(fields) < len(pairs):
        raise ValueError("an object has the same field twice")
    return fields

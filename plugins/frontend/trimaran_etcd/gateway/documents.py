"""Splits a body into JSON objects while it arrives. The requests of a stream follow one another without separators.

Pure. The cost is linear in the number of bytes, however they are split: each byte is read once.
"""

from __future__ import annotations

import re
from typing import Final

from trimaran_etcd.gateway.mapping import DEPTH_MAX, MappingError

_SPACE: Final = re.compile(rb"[ \t\r\n]+")
_OUTSIDE: Final = re.compile(rb'["{}\[\]]')
_INSIDE: Final = re.compile(rb'["\\]')
#: Lists and objects are both counted here, including those in ignored fields.
_NESTED_MAX: Final = 2 * DEPTH_MAX


class Documents:
    """Pass received bytes to `add`; `take` returns each object once it is complete. `held` bytes are incomplete."""

    __slots__ = ("_at", "_buffer", "_depth", "_in_string")

    def __init__(self) -> None:
        self._buffer = bytearray()
        self._at = 0  # everything before this was read
        self._depth = 0
        self._in_string = False

    @property
    def held(self) -> int:
        return len(self._buffer)

    def add(self, data: bytes) -> None:
        self._buffer += data

    def take(self) -> bytes | None:
        """The next complete object, or None.

        Raises MappingError for an invalid start; do not call it again after that.
        """
        buffer = self._buffer
        if not self._depth:
            space = _SPACE.match(buffer)
            if space is not None:
                del buffer[: space.end()]
            if not buffer:
                return None
            if buffer[0] != 0x7B:
                raise MappingError("the body of a stream must be a sequence of JSON objects")
        while True:
            found = (_INSIDE if self._in_string else _OUTSIDE).search(buffer, self._at)
            if found is None:
                self._at = len(buffer)
                return None
            octet = buffer[found.start()]
            self._at = found.end()
            if octet == 0x22:
                self._in_string = not self._in_string
            elif octet == 0x5C:
                if self._at == len(buffer):  # the escaped character has not arrived yet
                    self._at -= 1
                    return None
                self._at += 1
            elif octet in b"{[":
                self._depth += 1
                if self._depth > _NESTED_MAX:
                    raise MappingError(f"JSON is nested more than {DEPTH_MAX} levels deep")
            else:
                self._depth -= 1
                if not self._depth:
                    return self._pop_document()

    def _pop_document(self) -> bytes:
        document = bytes(self._buffer[: self._at])
        del self._buffer[: self._at]
        self._at = 0
        return document

"""The current time in HTTP's format, updated once a second.

Source: RFC 9110 sections 5.6.7 and 6.6.1 (a server with a clock sends it in every response).
"""

from __future__ import annotations

import time
from email.utils import formatdate


class Dates:
    """Call it for the `Date` header of a response."""

    __slots__ = ("_second", "_text")

    def __init__(self) -> None:
        self._second = -1
        self._text = ""

    def __call__(self) -> str:
        now = int(time.time())
        if now != self._second:
            self._second = now
            self._text = formatdate(now, usegmt=True)
        return self._text

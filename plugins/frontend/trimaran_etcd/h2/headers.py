"""Checks whether the headers of a request are malformed.

Pure. `trimaran_h2.headers` decodes header blocks.
Source: RFC 9113 sections 8.2 and 8.3.
"""

from __future__ import annotations

from typing import Final

from trimaran_h2 import headers
from trimaran_h2.headers import BAD_VALUE, Fields

_NEEDED: Final = {b":method", b":scheme", b":path"}


def malformed(fields: Fields) -> str:
    """Why the headers of a request are malformed; "" if they are valid (RFC 9113 8.2, 8.3.1)."""
    pseudo = {name: value for name, value in fields if name.startswith(b":")}
    regular = fields[
        len(pseudo) :
    ]  # includes pseudo-headers that are misplaced or repeated, which are not valid field names
    if not _NEEDED <= pseudo.keys() <= _NEEDED | {b":authority"} or not pseudo[b":path"]:
        return "pseudo-header field missing or unknown"
    if any(map(BAD_VALUE.search, pseudo.values())):
        return "pseudo-header field with a forbidden value"
    if any(name == b"te" and value != b"trailers" for name, value in regular):
        return "connection-specific field"
    return headers.malformed(regular)

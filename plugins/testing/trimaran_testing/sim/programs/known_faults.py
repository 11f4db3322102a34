"""The known faults that programs find. See ../known_faults.py."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

FOUND_BY_PROGRAMS: Final[Mapping[str, str]] = {
    "failed-lock-call-deletes-key": "a failed Lock or Campaign call deletes the key of its successful retry",
    "cancelled-lock-call-leaves-key": "a Lock or Campaign call that ends while its key is being written leaves the key",
    "observe-skips-values": "the Election service's Observe omits values that were current only briefly",
}

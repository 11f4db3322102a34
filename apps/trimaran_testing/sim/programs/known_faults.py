"""The known faults that programs find. See ../known_faults.py."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

FOUND_BY_PROGRAMS: Final[Mapping[str, str]] = {}

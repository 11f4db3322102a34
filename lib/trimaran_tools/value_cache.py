"""The value cache of the offline tools, whose memory must grow with a store's index, not with its values."""

from __future__ import annotations

from typing import Final

#: Small, because a tool rarely reads a value twice.
VALUE_CACHE_BYTES: Final = 4 << 20

"""CRC-32C. Without the GIL, google-crc32c has no wheel, and its fallback in pure Python handles only a few MB per second."""

import sys
from collections.abc import Callable

#: The checksum of some data, and that of earlier data followed by more.
value: Callable[[bytes], int]
extend: Callable[[int, bytes], int]

if "t" in sys.abiflags and sys.version_info >= (3, 14):
    from fastcrc import crc32

    value, extend = crc32.iscsi, lambda checksum, data: crc32.iscsi(data, checksum)
else:
    import google_crc32c

    value, extend = google_crc32c.value, google_crc32c.extend

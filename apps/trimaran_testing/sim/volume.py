"""The free space of a member's disk, and the temporary files that use it up."""

from __future__ import annotations

import io
from collections.abc import Callable
from typing import TYPE_CHECKING, BinaryIO, Final

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

PLENTY_BYTES: Final = 1 << 40


class Volume:
    """`room_bytes` is the free space without temporary files. `filled` is called when one of them has taken all of it."""

    def __init__(self, filled: Callable[[], None]) -> None:
        self.room_bytes = PLENTY_BYTES
        self.filled = filled
        self.files: dict[_TemporaryFile, int] = {}

    @property
    def free_bytes(self) -> int:
        return max(0, self.room_bytes - sum(self.files.values()))

    def temporary_file(self) -> BinaryIO:
        return _TemporaryFile(self)


class _TemporaryFile(io.BytesIO):
    def __init__(self, volume: Volume) -> None:
        super().__init__()
        self._volume = volume
        volume.files[self] = 0

    def write(self, data: ReadableBuffer, /) -> int:
        written, volume = super().write(data), self._volume
        if self.tell() > volume.files[self]:
            volume.files[self] = self.tell()
            if not volume.free_bytes:
                volume.filled()
        return written

    def close(self) -> None:
        self._volume.files.pop(self, None)
        super().close()

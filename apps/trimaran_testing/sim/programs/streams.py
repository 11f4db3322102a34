"""Follows the HTTP/2 frames of a connection as they arrive, so that one stream can be reset as a proxy would do it."""

from __future__ import annotations

from trimaran_h2 import frames


class OpenStreams:
    """A stream is open from the arrival of its request's headers until its response ends, or either side resets it."""

    def __init__(self) -> None:
        self._open: dict[int, None] = {}
        #: By whether the client has sent it: the beginning of a frame.
        self._partial = {True: bytearray(), False: bytearray()}
        self._preface_bytes = len(frames.PREFACE)

    def resettable(self) -> list[int]:
        """Empty while a frame has partly arrived, because no other can be inserted then."""
        return [] if any(self._partial.values()) else list(self._open)

    def close(self, stream_id: int) -> None:
        self._open.pop(stream_id, None)

    def feed(self, data: bytes, *, from_client: bool) -> None:
        if from_client:
            data, self._preface_bytes = data[self._preface_bytes :], max(0, self._preface_bytes - len(data))
        buffer = self._partial[from_client]
        buffer += data
        while len(buffer) >= frames.FRAME_HEAD.size:
            length_and_kind, flags, stream_id = frames.FRAME_HEAD.unpack_from(buffer)
            size, kind = frames.FRAME_HEAD.size + (length_and_kind >> 8), length_and_kind & 0xFF
            if len(buffer) < size:
                return
            del buffer[:size]
            if kind == frames.HEADERS and from_client:
                self._open[stream_id] = None
            elif kind == frames.RST_STREAM or (kind == frames.HEADERS and flags & frames.END_STREAM):
                self.close(stream_id)

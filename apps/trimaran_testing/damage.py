"""Finds a log entry in a directory's files and damages it, without knowing their format."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path

from trimaran.disk.listing import matching
from trimaran.file_status import is_file

#: Long enough to occur only where the entry is, and short enough to fit between the headers of a format's pages.
_PIECE_BYTES = 32
#: A piece with fewer different bytes may be padding or a header. Random data has more, even in hexadecimal.
_DISTINCT_BYTES_MIN = 10

#: The content of each file by its relative path; None for a directory.
Files = Mapping[str, bytes | None]


def pieces_of(data: bytes) -> list[bytes]:
    """The pieces of `data` that look random, in order."""
    pieces = [data[at : at + _PIECE_BYTES] for at in range(0, len(data) - _PIECE_BYTES + 1, _PIECE_BYTES)]
    return [each for each in pieces if len(set(each)) >= _DISTINCT_BYTES_MIN]


def pieces_written(before: Files, after: Files) -> list[bytes]:
    """The new pieces of the file that has the most. They identify an entry that is stored encoded or encrypted."""
    old = b"".join(filter(None, before.values()))
    new = [[piece for piece in pieces_of(data) if piece not in old] for data in filter(None, after.values())]
    return max(new, key=len, default=[])


def damage_copies(path: Path, pieces: Sequence[bytes]) -> list[str]:
    """Flip one bit in every copy of one piece below `path`. Returns the changed files: none if no piece is found."""
    files = {each: each.read_bytes() for each in matching(path, "**/*") if is_file(each)}
    middle = len(pieces) // 2  # the first and last pieces may be part of the neighbouring records
    for piece in [*pieces[middle:], *pieces[:middle]]:
        if found := [file for file, data in files.items() if piece in data]:
            for file in found:
                file.write_bytes(files[file].replace(piece, bytes([piece[0] ^ 1]) + piece[1:]))
            return [str(file.relative_to(path)) for file in found]
    return []

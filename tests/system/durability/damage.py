"""Corrupts the files of a data directory."""

from __future__ import annotations

from pathlib import Path


def segment(data_dir: Path) -> Path:
    return min((data_dir / "log").glob("*.seg"))


def flip(path: Path, offset: int) -> None:
    with path.open("r+b") as file:
        file.seek(offset)
        byte = file.read(1)[0]
        file.seek(offset)
        file.write(bytes([byte ^ 0x10]))

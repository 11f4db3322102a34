"""The commit of this trimaran, and whether it is compiled. hatch_build.py writes both into the installed package.

Uses only the standard library, because hatch_build.py runs it too.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import NamedTuple


class Build(NamedTuple):
    #: "compiled" or "pure Python".
    kind: str
    #: Why it is not compiled, and how to change that; empty if it is compiled.
    reason: str

    def __str__(self) -> str:
        return f"{self.kind}: {self.reason}" if self.reason else self.kind


def running_build() -> Build:
    """The build that this process runs. Checkouts and editable installs have no record of it."""
    try:
        record = Path(__file__).with_name("build.txt").read_text(encoding="utf-8").strip()
    except FileNotFoundError:
        return Build("pure Python", "it runs from a checkout; `pip install .` compiles it")
    kind, _, reason = record.partition(": ")
    return Build(kind, reason)


def source_commit() -> str:
    """The abbreviated commit, with "-dirty" if files were modified; "unknown" without a record or a git checkout."""
    package = Path(__file__).resolve().parent
    with suppress(FileNotFoundError):
        return (package / "commit.txt").read_text(encoding="utf-8").strip()
    root = package.parent.parent
    import subprocess

    command = ["git", "describe", "--always", "--dirty", "--abbrev=7", "--exclude=*"]
    try:
        (root / ".git").stat()  # without it, git would find an unrelated repository further up
        return subprocess.run(command, cwd=root, capture_output=True, text=True, check=True).stdout.strip()  # noqa: S603
    except (OSError, subprocess.CalledProcessError):
        return "unknown"

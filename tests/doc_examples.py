"""The console examples of a page under docs/, and the first output lines of a command that keeps running."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path
from typing import NamedTuple

from tests.servers import REPOSITORY

_BLOCK = re.compile(r"```console\n(.*?)```", re.DOTALL)


class Shown(NamedTuple):
    command: str
    output: list[str]


def commands(block: str) -> list[tuple[str, str]]:
    """Each command of a `console` block, with its output. A line that begins with `>` continues the command."""
    found = re.findall(r"^\$ (.*\n(?:>.*\n)*)((?:(?!\$ ).*\n)*)", block, re.MULTILINE)
    return [(re.sub(r"(?m)^> ?", "", command).rstrip("\n"), output) for command, output in found]


def shown(page: str) -> list[Shown]:
    blocks = _BLOCK.findall((REPOSITORY / "docs" / page).read_text())
    return [Shown(command, output.splitlines()) for block in blocks for command, output in commands(block)]


def first_lines(command: str, count: int, environment: dict[str, str], folder: Path) -> list[str]:
    process = subprocess.Popen(
        ["/bin/bash", "-c", f"exec {command}"], env=environment, cwd=folder, stdout=subprocess.PIPE, text=True
    )
    try:
        assert process.stdout is not None
        return [process.stdout.readline().rstrip("\n") for _ in range(count)]
    finally:
        process.kill()
        process.communicate()

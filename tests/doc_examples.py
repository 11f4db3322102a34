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


def shown(page: str) -> list[Shown]:
    commands: list[Shown] = []
    for block in _BLOCK.findall((REPOSITORY / "docs" / page).read_text()):
        for line in block.splitlines():
            if line.startswith("$ "):
                commands.append(Shown(line[2:], []))
            else:
                commands[-1].output.append(line)
    return commands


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

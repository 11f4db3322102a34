"""docs/cli.md and docs/configuration.md: runs their commands, and compares the output with the pages."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.apps.cli.ctl import WITHIN_S
from tests.build import PYTHONPATH
from tests.doc_examples import shown
from tests.servers import Server, etcd, running
from tests.servers import trimaran as trimaran_server

pytestmark = pytest.mark.long


def environment(**variables: str) -> dict[str, str]:
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("ETCD", "TRIMARAN_"))}
    path = os.pathsep.join([str(Path(sys.executable).parent), kept["PATH"]])
    return {
        **kept,
        "PATH": path,
        "PYTHONPATH": PYTHONPATH,
        **variables,
    }


def printed(command: str, folder: Path, variables: dict[str, str], count: int) -> list[str]:
    """stdout and stderr together; for a command that does not end, the first `count` lines."""
    background = command.endswith(" &")
    process = subprocess.Popen(
        ["/bin/bash", "-c", f"exec {command[:-2]}" if background else command],
        env=environment(**variables),
        cwd=folder,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        stdin=subprocess.DEVNULL,
        text=True,
    )
    try:
        if not background:
            return process.communicate(timeout=WITHIN_S)[0].splitlines()
        assert process.stdout is not None
        return [process.stdout.readline().rstrip("\n") for _ in range(count)]
    finally:
        process.kill()
        process.communicate()


@pytest.mark.parametrize("kind", [etcd, trimaran_server], ids=["etcd", "trimaran"])
def test_cli_page_examples_produce_the_documented_output(kind: Callable[[Path], Server], tmp_path: Path) -> None:
    with running(kind(tmp_path / "server")) as server:
        for command, output in shown("cli.md"):
            found = printed(command, tmp_path, {"ETCDCTL_ENDPOINTS": server.url}, len(output))
            assert found == output, command


def test_configuration_page_examples_produce_the_documented_output(tmp_path: Path) -> None:
    variables: dict[str, str] = {}
    for command, output in shown("configuration.md"):
        if command.startswith("export "):
            name, _, value = command.removeprefix("export ").partition("=")
            variables[name] = value
            continue
        assert sorted(printed(command, tmp_path, variables, len(output))) == sorted(output), command

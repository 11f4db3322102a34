"""Runs the `console` blocks of docs/move-from-etcd.md in order, and compares the output."""

from __future__ import annotations

import re
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.build import PYTHONPATH, REPOSITORY
from tests.servers import ETCDCTL_ENV, Server, etcd, free_port, require_tool, running, trimaran

pytestmark = pytest.mark.long

#: A server to start, with its directory, which may already exist; or a block of commands.
_STEP = re.compile(r"<!-- starts (\w+) in (\w+) at 127\.0\.0\.1:(\d+) -->|```console\n(.*?)```", re.DOTALL)
#: A command that takes longer has failed; normally each takes less than a second.
_DEADLINE_S = 60


def test_migration_page_output_is_accurate(tmp_path: Path) -> None:
    """docs/move-from-etcd.md, from beginning to end, in both directions. Only times differ between runs."""
    require_tool("etcd")
    ports: dict[str, str] = {}
    ran = 0
    with ExitStack() as stack:
        for kind, folder, port, block in _STEP.findall((REPOSITORY / "docs" / "move-from-etcd.md").read_text()):
            if kind:
                server = _server(kind, tmp_path, folder)
                stack.enter_context(running(server))
                ports[port] = str(server.port)
            else:
                ran += _run_block(block, ports, tmp_path)
    assert ran >= 14
    assert len(ports) == 3


def _server(kind: str, tmp_path: Path, folder: str) -> Server:
    describe = etcd if kind == "etcd" else trimaran
    server = describe(tmp_path / f"{folder}-{free_port()}")
    server.command[server.command.index("--data-dir") + 1] = str(tmp_path / folder)
    return server


def _run_block(block: str, ports: dict[str, str], folder: Path) -> int:
    """Run the commands of a block; return their number."""
    environment = {
        **ETCDCTL_ENV,
        "PATH": f"{folder / 'bin'}:/usr/local/bin:/usr/bin:/bin",
        "PYTHONPATH": PYTHONPATH,
        "LC_ALL": "C.UTF-8",
    }
    (folder / "bin").mkdir(exist_ok=True)
    (folder / "bin" / "trimaran").write_text(f'#!/bin/sh\nexec {sys.executable} -m trimaran "$@"\n')
    (folder / "bin" / "trimaran").chmod(0o755)
    commands = re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]
    for each in commands:
        command, _, output = each.partition("\n")
        asked = re.sub(r"127\.0\.0\.1:(\d+)", lambda found: f"127.0.0.1:{ports[found[1]]}", command)
        done = subprocess.run(
            ["/bin/bash", "-c", asked],
            env=environment,
            cwd=folder,
            capture_output=True,
            text=True,
            timeout=_DEADLINE_S,
            check=False,
        )
        assert _without_seconds(done.stdout) == _without_seconds(output), f"{command}\n{done.stderr}"
    return len(commands)


def _without_seconds(text: str) -> str:
    return re.sub(r"\d+\.\d\d s\b", "some s", text).strip("\n")

"""The commands in docs/clusters.md start a cluster when they are pasted: with one, three and five members."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.build import PYTHONPATH
from tests.servers import REPOSITORY, require_tool

pytestmark = [pytest.mark.long, pytest.mark.cluster]

_BLOCK = re.compile(r"```sh\n(members=3 cluster=\n.*?)```", re.DOTALL)
_WITHIN_S = 60


def pasted(members: int) -> str:
    found = _BLOCK.search((REPOSITORY / "docs" / "clusters.md").read_text())
    assert found is not None, "the page has lost its cluster"
    return found[1].replace("members=3", f"members={members}")


@pytest.mark.parametrize("members", [1, 3, 5])
def test_documented_cluster_commands_run_verbatim(members: int, tmp_path: Path) -> None:
    etcdctl = require_tool("etcdctl")
    command = tmp_path / "bin" / "trimaran"
    command.parent.mkdir()
    command.write_text(f'#!/bin/sh\nexec {sys.executable} -m trimaran "$@"\n')
    command.chmod(0o755)
    environment = {
        "PATH": f"{command.parent}:{os.environ['PATH']}",
        "PYTHONPATH": PYTHONPATH,
        "ETCDCTL_API": "3",
        "HOME": str(tmp_path),
    }
    with (tmp_path / "log").open("wb") as log:
        shell = subprocess.Popen(
            ["/bin/bash", "-c", pasted(members) + "wait\n"],
            cwd=tmp_path,
            env=environment,
            stdout=log,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
    try:
        endpoints = ",".join(f"http://127.0.0.1:23{n}79" for n in range(1, members + 1))
        asked = [
            etcdctl,
            "--endpoints",
            endpoints,
            "--dial-timeout",
            f"{_WITHIN_S}s",
            "--command-timeout",
            f"{_WITHIN_S}s",
        ]
        done = subprocess.run(
            [*asked, "put", "hello", "world"], env=environment, capture_output=True, text=True, check=False
        )
        assert done.stdout == "OK\n", f"{done.stderr}\n{(tmp_path / 'log').read_text()}"
        status = [etcdctl, "--endpoints", "http://127.0.0.1:23179", "endpoint", "status", "--cluster"]
        deadline = time.monotonic() + _WITHIN_S
        lines: list[str] = []
        while len(lines) < members:  # a quorum answers before the last member has started
            assert time.monotonic() < deadline, lines
            listed = subprocess.run(status, env=environment, capture_output=True, text=True, check=False)
            lines = listed.stdout.splitlines()
    finally:
        os.killpg(shell.pid, signal.SIGKILL)
        shell.wait()

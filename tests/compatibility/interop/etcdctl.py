"""Runs Debian's etcdctl against a test server."""

from __future__ import annotations

import subprocess
from pathlib import Path

from tests.servers import ETCDCTL_ENV, Server, require_tool

#: A command that takes longer than this hangs.
WITHIN_S = 90


def etcdctl(server: Server, *arguments: str, stdin: str = "", folder: Path | None = None) -> tuple[int, str, str]:
    """Run etcdctl; returns its exit code, standard output and standard error."""
    done = subprocess.run(
        [require_tool("etcdctl"), "--endpoints", server.url, *arguments],
        env={**ETCDCTL_ENV, "PATH": "/usr/local/bin:/usr/bin:/bin"},
        input=stdin,
        capture_output=True,
        text=True,
        timeout=WITHIN_S,
        check=False,
        cwd=folder,
    )
    return done.returncode, done.stdout, done.stderr

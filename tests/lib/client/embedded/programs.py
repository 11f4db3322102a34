"""Runs small host programs in a process of their own."""

import subprocess
import sys
from textwrap import dedent

from tests.servers import child_environment, without_slowness

#: A program that takes longer than this hangs.
DEADLINE_S = 60


def run(source, folder, *arguments):
    """The program's output lines. It must succeed, without anything on stderr."""
    command = [sys.executable, "-W", "error::ResourceWarning", "-c", dedent(source), *map(str, arguments)]
    done = subprocess.run(
        command, cwd=folder, env=child_environment(), capture_output=True, text=True, timeout=DEADLINE_S, check=False
    )
    assert (done.returncode, without_slowness(done.stderr)) == (0, ""), done.stderr
    return done.stdout.splitlines()

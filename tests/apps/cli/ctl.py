"""Runs `trimaran` and `etcdctl`, and returns their output and exit code for comparison."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

from click.testing import CliRunner

from tests.build import PYTHONPATH
from tests.servers import ETCDCTL_ENV, Server, require_tool
from trimaran_cli import main

WITHIN_S = 90


class Outcome(NamedTuple):
    code: int
    out: str
    err: str


def etcdctl(server: Server, *words: str, stdin: str = "") -> Outcome:
    done = subprocess.run(
        [require_tool("etcdctl"), "--endpoints", server.url, *words],
        env={**ETCDCTL_ENV, "PATH": os.environ["PATH"]},
        input=stdin.encode(),
        capture_output=True,
        timeout=WITHIN_S,
        check=False,
    )
    return Outcome(done.returncode, _text(done.stdout), _text(done.stderr))


def trimaran(server: Server, *words: str, stdin: str | bytes = "", **environment: str) -> Outcome:
    """Like `etcdctl` above, but runs in this process."""
    given = stdin.encode() if isinstance(stdin, str) else stdin
    result = CliRunner().invoke(main, ["--endpoints", server.url, *words], input=given, env=environment)
    if result.exception is not None and not isinstance(result.exception, SystemExit):
        raise result.exception
    return Outcome(result.exit_code, _text(result.stdout_bytes), _text(result.stderr_bytes))


def _text(data: bytes) -> str:
    return data.decode(errors="backslashreplace")


@contextmanager
def process(
    server: Server, *words: str, stdin: int = subprocess.DEVNULL, launcher: tuple[str, ...] = ()
) -> Iterator[subprocess.Popen[str]]:
    """`trimaran` in its own process: for commands that exit on a signal, or run other programs."""
    started = subprocess.Popen(
        [*launcher, sys.executable, "-m", "trimaran", "--endpoints", server.url, *words],
        env=_environment(),
        stdin=stdin,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        preexec_fn=_hear_interrupts,
    )
    try:
        yield started
    finally:
        started.kill()
        started.communicate()


def _environment() -> dict[str, str]:
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("ETCD", "TRIMARAN_"))}
    return kept | {"PYTHONPATH": PYTHONPATH}


def _hear_interrupts() -> None:
    """Enable SIGINT again: a shell disables it for background commands, and the tests may run as one."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)


def lines(process: subprocess.Popen[str], count: int) -> list[str]:
    assert process.stdout is not None
    return [process.stdout.readline().rstrip("\n") for _ in range(count)]


def plain(text: str, server: Server) -> str:
    """Replace what differs between any two servers or runs: addresses, lease ids, terms, sizes, times, log lines."""
    text = text.replace(server.url, "URL").replace(server.address, "URL")
    text = re.sub(r'("RaftTerm" : |"raft_term":)\d+', r"\1N", text)
    text = re.sub(r"\b[0-9a-f]{16}\b(?= granted| revoked| keepalived|\n?\Z)", "LEASE", text)
    text = re.sub(r'("ID" : |"ID":|"id":|"lease":|Lease" : )\d{14,20}', r"\1LEASE", text)
    text = re.sub(r"took( = |\":\"|\" : | )[0-9.µmns]+", r"took\1TIME", text, flags=re.IGNORECASE)
    text = re.sub(r"Member [ 0-9a-f]{16} added", "Member NEW added", text)
    text = re.sub(r'(INITIAL_CLUSTER=")(.*)"', lambda found: found[1] + ",".join(sorted(found[2].split(","))), text)
    kept = [line for line in text.splitlines() if not line.startswith(('{"level"', "Next: "))]
    return "\n".join(kept)

"""An embedded node in the benchmark: it runs in its own process (node.py), and this module sends it commands.

Owns the process and checks its responses. A load counts only if the store made the expected number of revisions.
"""

from __future__ import annotations

import json
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.benchmark.load import PUT, RANGE, LoadError, Shape, Work
from tests.benchmark.node import KEYS
from tests.servers import REPOSITORY, child_environment


@dataclass(frozen=True)
class Comparison:
    """A kind of request to the embedded node, and the load on an etcd server that it is compared with."""

    kind: str
    work: str
    tasks: int
    against: Work
    shape: Shape

    @property
    def name(self) -> str:
        how = "one at a time" if self.tasks == 1 else f"{self.tasks} at a time"
        return f"{self.work.title()}, {self.kind}, {how}"


_ONE, _MANY = Shape(1, 1), Shape(10, 10)
COMPARISONS = (
    Comparison("trio", "get", 1, RANGE, _ONE),
    Comparison("trio", "get", 1, RANGE, _MANY),
    Comparison("trio", "put", 1, PUT, _ONE),
    Comparison("trio", "put", 100, PUT, _MANY),
    Comparison("asyncio", "get", 1, RANGE, _ONE),
    Comparison("asyncio", "put", 1, PUT, _ONE),
    Comparison("asyncio", "put", 100, PUT, _MANY),
    Comparison("threads", "get", 1, RANGE, _ONE),
    Comparison("threads", "put", 1, PUT, _ONE),
    Comparison("threads", "put", 100, PUT, _MANY),
)
#: The loads of a quick run: only those of the node's native library, trio.
QUICK_COMPARISONS = tuple(comparison for comparison in COMPARISONS if comparison.kind == "trio")


class Embedded:
    """A running process; `started_s` is from its start to its first response, `opened_s` from opening the node."""

    def __init__(self, kind: str, directory: Path) -> None:
        self.kind = kind
        command = [sys.executable, "-m", "tests.benchmark.node", kind, str(directory)]
        began = time.monotonic()
        self.process = subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            cwd=REPOSITORY,
            text=True,
            env=child_environment(),
        )
        self.opened_s: float = self._read()["opened_s"]
        self.started_s = time.monotonic() - began

    def load(self, work: str, requests: int, tasks: int) -> float:
        """Run one load; returns requests per second. Raises LoadError if the load does not count."""
        done = self.ask(work, requests, tasks)
        wanted = requests if work == "put" else 0
        if done["requests"] != requests or done["revisions"] != wanted:
            raise LoadError(f"embedded, {self.kind}: {requests} requests of {work} made {done['revisions']} revisions")
        return requests / float(done["seconds"])

    def prepare(self) -> None:
        """Create the keys that loads read."""
        self.load("put", len(KEYS), 100)

    def ask(self, work: str, requests: int, tasks: int = 1) -> dict[str, Any]:
        assert self.process.stdin is not None
        self.process.stdin.write(json.dumps([work, requests, tasks]) + "\n")
        self.process.stdin.flush()
        return self._read()

    def _read(self) -> dict[str, Any]:
        assert self.process.stdout is not None
        line = self.process.stdout.readline()
        if not line:
            raise LoadError(f"the embedded node ({self.kind}) exited with {self.process.wait()}; see its error output")
        response: dict[str, Any] = json.loads(line)
        return response

    def stop(self) -> None:
        """Close the process's input, which makes it exit."""
        assert self.process.stdin is not None
        self.process.stdin.close()
        try:
            if self.process.wait(30):
                raise LoadError(f"the embedded node ({self.kind}) exited with {self.process.returncode}")
        finally:
            self.kill()

    def kill(self) -> None:
        self.process.kill()
        with self.process:  # waits for the process, and closes the pipes
            pass


@contextmanager
def embedded(kind: str, directory: Path) -> Iterator[Embedded]:
    node = Embedded(kind, directory)
    try:
        yield node
    except BaseException:
        node.kill()
        raise
    node.stop()

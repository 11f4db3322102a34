"""docs/http.md: its commands run in order at a new member; its lists of paths and statuses match the code."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

from tests.doc_examples import first_lines, shown
from tests.servers import REPOSITORY, require_tool, running, trimaran
from trimaran_etcd.gateway.routes import paths
from trimaran_etcd.gateway.statuses import http_status

PAGE = "http.md"
ADDRESS = "127.0.0.1:2379"
#: {code: name} of gRPC's status codes.
CODES = {
    1: "CANCELLED",
    2: "UNKNOWN",
    3: "INVALID_ARGUMENT",
    4: "DEADLINE_EXCEEDED",
    5: "NOT_FOUND",
    6: "ALREADY_EXISTS",
    7: "PERMISSION_DENIED",
    8: "RESOURCE_EXHAUSTED",
    9: "FAILED_PRECONDITION",
    10: "ABORTED",
    11: "OUT_OF_RANGE",
    12: "UNIMPLEMENTED",
    13: "INTERNAL",
    14: "UNAVAILABLE",
    15: "DATA_LOSS",
    16: "UNAUTHENTICATED",
}


def text() -> str:
    return (REPOSITORY / "docs" / PAGE).read_text()


def test_the_documented_examples_match_the_output(tmp_path: Path) -> None:
    require_tool("curl")
    environment = {"PATH": "/usr/local/bin:/usr/bin:/bin"}
    with running(trimaran(tmp_path / "member")) as member:
        for written, output in shown(PAGE):
            command = written.replace(ADDRESS, member.address)
            if command.endswith("&"):
                assert first_lines(command[:-1], len(output), environment, tmp_path) == output
                continue
            done = subprocess.run(
                ["/bin/bash", "-c", command], env=environment, capture_output=True, text=True, timeout=60, check=False
            )
            assert done.stdout.splitlines() == output, command


def test_the_docs_list_every_path() -> None:
    listed = {"/v3/watch"}
    for directory, names in re.findall(r"^\| `(/v3/[a-z/]+/)` \| (.*) \|$", text(), re.MULTILINE):
        listed |= {directory + name for name in re.findall(r"`([a-z-]+)`", names.partition(";")[0])}
    assert listed == {path for path in paths() if not path.startswith("/v3/kv/lease/")}


def test_the_docs_list_every_status() -> None:
    listed: dict[str, int] = {}
    for status, names in re.findall(r"(\d{3})\s+for\s+([A-Z_]+(?:(?:,|\s+and)\s+[A-Z_]{2,})*)", text()):
        listed |= {name: int(status) for name in re.findall("[A-Z_]+", names)}
    assert listed == {name: http_status(code) for code, name in CODES.items()}

"""PostgreSQL under Patroni: starts nodes as processes of an unprivileged user, and reads their status.



Owns the processes and a directory with data and sockets; its path is short, as a socket's path has at most 107 bytes.
Knows only the addresses of the store. PostgreSQL refuses to run as root: if the tests run as root, the nodes run as the
package's user, who may read what root has installed.
"""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, TypeVar

import pytest

from tests.evidence import scratch
from tests.servers import free_port, require_tool

T = TypeVar("T")

#: The user that Debian's package creates.
USER = "postgres"
#: The shortest times that Patroni accepts: a dead leader is replaced within TTL_S and a few loops.
TTL_S, LOOP_S, RETRY_S = 20, 1, 5
WITHIN_S = 60.0


def postgres_programs() -> Path:
    """The directory of the newest initdb and related programs; without one, skips the test, or fails if CI is set."""
    found = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"), key=lambda path: float(path.parts[4]))
    return found[-1].parent if found else Path(require_tool("initdb")).parent


def unprivileged() -> list[str]:
    """The prefix for a command that must not run as root."""
    if os.geteuid() != 0:
        return []
    user = [f"--reuid={USER}", f"--regid={USER}", "--clear-groups"]
    return [require_tool("setpriv"), *user, "--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"]


def wait_for(what: str, condition: Callable[[], T | None]) -> T:
    """Wait for the first true value of `condition`; after WITHIN_S raise AssertionError with the last value."""
    deadline = time.monotonic() + WITHIN_S
    while not (value := condition()):
        assert time.monotonic() < deadline, f"{what}: not within {WITHIN_S:g} s, but {value!r}"
        time.sleep(0.05)
    return value


class PostgresNode:
    """A Patroni process and its PostgreSQL."""

    def __init__(self, name: str, folder: Path, patroni: Path, stores: Sequence[str]) -> None:
        self.name = name
        self.data_dir = folder / name
        self.port, self.rest_port = free_port(), free_port()
        self._folder = folder
        self._log = folder / f"{name}.log"
        self._command = [*unprivileged(), str(patroni), str(folder / f"{name}.yml")]
        self._patroni: subprocess.Popen[bytes] | None = None
        settings = json.dumps(self._settings(stores))  # which is YAML as well
        (folder / f"{name}.yml").write_text(settings)

    def _settings(self, stores: Sequence[str]) -> dict[str, Any]:
        nobody_else = {"username": USER, "password": "unused: the socket's directory is ours alone"}
        return {
            "scope": "drill",
            "name": self.name,
            "etcd3": {"hosts": list(stores)},
            "restapi": {"listen": f"127.0.0.1:{self.rest_port}", "connect_address": f"127.0.0.1:{self.rest_port}"},
            "bootstrap": {
                "dcs": {
                    "ttl": TTL_S,
                    "loop_wait": LOOP_S,
                    "retry_timeout": RETRY_S,
                    "synchronous_mode": True,
                    "postgresql": {"use_pg_rewind": True, "parameters": {"wal_log_hints": "on"}},
                },
                # These data are not needed after the test.
                "initdb": [{"encoding": "UTF8"}, {"auth": "trust"}, "no-sync"],
            },
            "postgresql": {
                "listen": f"127.0.0.1:{self.port}",
                "connect_address": f"127.0.0.1:{self.port}",
                "data_dir": str(self.data_dir),
                "bin_dir": str(postgres_programs()),
                "pgpass": str(self._folder / f"{self.name}.pgpass"),
                "authentication": {"superuser": nobody_else, "replication": nobody_else, "rewind": nobody_else},
                "parameters": {"unix_socket_directories": str(self._folder), "shared_buffers": "16MB"},
                "pg_hba": [
                    "local all all trust",
                    "host all all 127.0.0.1/32 trust",
                    "host replication all 127.0.0.1/32 trust",
                ],
                "use_unix_socket": True,
                "basebackup": [{"checkpoint": "fast"}, "no-sync"],
            },
        }

    def start(self) -> None:
        environment = {name: value for name, value in os.environ.items() if not name.startswith(("PATRONI", "PG"))}
        with self._log.open("ab") as log:
            self._patroni = subprocess.Popen(
                self._command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment, cwd=self._folder
            )

    def kill(self) -> None:
        """kill -9 for Patroni and PostgreSQL's main process; PostgreSQL's other processes then exit."""
        if self._patroni is not None:
            self._patroni.kill()
            self._patroni.wait()
            self._patroni = None
        with contextlib.suppress(OSError, ValueError, IndexError):  # no such file or process: PostgreSQL does not run
            postmaster = int((self.data_dir / "postmaster.pid").read_text().splitlines()[0])
            if str(self.data_dir) in Path(f"/proc/{postmaster}/cmdline").read_text():
                os.kill(postmaster, signal.SIGKILL)

    # The node's status.

    def status(self) -> dict[str, Any]:
        """The status from Patroni's REST API; empty while Patroni does not respond."""
        connection = http.client.HTTPConnection("127.0.0.1", self.rest_port, timeout=10)
        try:
            connection.request("GET", "/patroni")
            status: dict[str, Any] = json.loads(connection.getresponse().read())
        except (OSError, http.client.HTTPException, ValueError):
            return {}
        else:
            return status
        finally:
            connection.close()

    def runs_as(self, role: str) -> dict[str, Any] | None:
        status = self.status()
        return status if (status.get("state"), status.get("role")) == ("running", role) else None

    def streams(self) -> bool:
        """Whether the node is a replica that receives the primary's log by streaming."""
        status = self.runs_as("replica")
        return status is not None and status.get("replication_state") == "streaming"

    def has_synchronous_standby(self) -> bool:
        """Whether data that the node acknowledges is on the other node, too."""
        status = self.runs_as("primary") or {}
        return any(each.get("sync_state") == "sync" for each in status.get("replication") or ())

    def sql(self, statement: str) -> str:
        """Run SQL with psql; return its output. Raises subprocess.CalledProcessError if it was not acknowledged."""
        command = [require_tool("psql"), "-h", str(self._folder), "-p", str(self.port), "-U", USER, "-d", "postgres"]
        done = subprocess.run(
            [*command, "-XAtq", "-v", "ON_ERROR_STOP=1", "-c", statement],
            capture_output=True,
            text=True,
            check=True,
            timeout=WITHIN_S,
        )
        return done.stdout.strip()


@contextlib.contextmanager
def postgres_nodes(names: Sequence[str], python: Path, stores: Sequence[str]) -> Iterator[list[PostgresNode]]:
    """Create nodes without starting them; the block's end kills them, and removes their files unless it has failed."""
    with scratch("pg-", "/tmp") as folder:
        folder.chmod(0o700)
        nodes = [PostgresNode(name, folder, python.with_name("patroni"), stores) for name in names]
        if os.geteuid() == 0:
            shutil.chown(folder, USER, USER)
        try:
            yield nodes
        except BaseException:
            for node in nodes:
                print(f"status of {node.name}: {node.status()}")  # noqa: T201 - shown on failure
            raise
        finally:
            for node in nodes:
                node.kill()


def require_postgres() -> None:
    require_tool("psql")
    postgres_programs()
    if os.geteuid() == 0 and subprocess.run(["id", USER], capture_output=True, check=False).returncode:
        pytest.skip(f"the tests run as root, which PostgreSQL refuses, and there is no user {USER}")

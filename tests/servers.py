"""Servers for tests: real etcd and trimaran as child processes, on free ports, in directories of their own.

Owns starting, waiting until healthy, stopping, and the captured log. Knows nothing of the requests to the servers.
Invariants: a server has ended after its `with` block; every wait ends at a condition or a deadline, not after a sleep.
Both etcd and trimaran get etcd's default name and peer URL, so that their cluster and member ids are the same.
"""

from __future__ import annotations

import contextlib
import hashlib
import http.client
import json
import os
import random
import re
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import time
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from tests.build import IMPORT_DIRS as IMPORT_DIRS
from tests.build import REPOSITORY as REPOSITORY
from tests.build import python_path
from tests.fork_server import Forked, ForkServer

#: If this is set to the DSN of a PostgreSQL, each trimaran keeps its entries there, in a schema of its own.
DSN_VARIABLE = "TEST_ORDER_DSN"
HEALTHY_WITHIN_S = 30.0
#: As in deploy/. A leader without a quorum may wait for up to 10 s to complete its backup.
STOPPED_WITHIN_S = 30.0
#: etcdctl's dial timeout also covers the login, and hashing a password on a busy machine can exceed the default of 2 s.
ETCDCTL_ENV = {"ETCDCTL_API": "3", "ETCDCTL_DIAL_TIMEOUT": "15s"}
#: Enough for the stacks of a member's threads, and the events before them.
LOG_BYTES_SHOWN = 12_000
# etcd's defaults; the ids of the member and of the cluster are hashes over these two strings.
MEMBER_NAME = "default"
PEER_URL = "http://localhost:2380"

# The ports between those in the docs' examples and those of outgoing connections (net.ipv4.ip_local_port_range), in
# equal parts for the processes that run tests at the same time (pytest-xdist).
_PORTS = range(25_000, 32_768)
_PART = len(_PORTS) // int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
_FIRST = _PORTS[int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw")) * _PART]
_any_port = random.SystemRandom()
#: Only the most recent ones, so that a long run does not use up the ranges of consecutive ports.
_ports_given: deque[int] = deque(maxlen=_PART // 4)

_running: list[Server] = []
_fork_server: ForkServer | None = None

#: The parameter of a fixture that also runs tests against a real etcd.
ETCD = pytest.param("etcd", marks=pytest.mark.long)


class ServerFailedError(Exception):
    """A server ended, or did not become healthy in time; the text ends with its log."""


def require_tool(name: str) -> str:
    """Return the path of a program; if it is missing, the test is skipped, or fails if CI is set."""
    path = shutil.which(name)
    if path is not None:
        return path
    reason = f"{name} is not installed on this machine"
    if os.environ.get("CI"):
        pytest.fail(reason, pytrace=False)
    pytest.skip(reason)


def go_program(source: Path, program: Path) -> Path:
    """Build a Go program. Without Go or a module proxy the test is skipped, also in CI, which does not install them."""
    go = shutil.which("go")
    if go is None:
        pytest.skip("go is not installed on this machine")
    fetched = subprocess.run(
        [go, "mod", "download"], cwd=source, capture_output=True, text=True, timeout=600, check=False
    )
    if fetched.returncode:
        pytest.skip(f"Go's modules cannot be fetched: {fetched.stderr.strip()[-300:]}")
    subprocess.run([go, "build", "-o", program, "."], cwd=source, check=True, timeout=600)
    return program


def free_port() -> int:
    """Return a port that was free a moment ago, and has not been returned recently; another process may still take it first.

    It is below the ports that Linux uses for outgoing connections, because one of those could take it in the meantime.
    """
    return free_ports(1)


def free_ports(count: int) -> int:
    """Like `free_port`, but reserve consecutive ports, as the `cluster` commands need them. Return the first."""
    while True:
        first = _any_port.randrange(_FIRST, _FIRST + _PART - count + 1)
        ports = range(first, first + count)
        if all(port not in _ports_given and _can_listen(port) for port in ports):
            _ports_given.extend(ports)
            return first


def _can_listen(port: int) -> bool:
    with socket.socket() as probe:
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


@dataclass
class Server:
    """One server process. `url` is where clients reach it; `directory` holds its data and its log."""

    kind: str
    command: list[str]
    url: str
    directory: Path
    tls: ssl.SSLContext | None = None
    environment: dict[str, str] = field(default_factory=dict)
    #: The port of --listen-client-http-urls, if there is one.
    http_port: int | None = None
    #: Whether it may be forked from a process that has imported trimaran (fork_server.py).
    may_fork: bool = False
    process: subprocess.Popen[bytes] | Forked | None = field(default=None, init=False)

    @property
    def address(self) -> str:
        return self.url.partition("://")[2]

    @property
    def port(self) -> int:
        return int(self.address.rpartition(":")[2])

    @property
    def log_path(self) -> Path:
        return self.directory / "server.log"

    def log_tail(self) -> str:
        return log_tail(self.log_path)

    def start(self) -> None:
        """Start the process and return as soon as it reports that it is healthy."""
        self.launch()
        try:
            self.wait_healthy()
        except BaseException:
            self.kill()
            raise

    def launch(self) -> None:
        """Start the process and return at once: a member of a cluster is healthy only together with others."""
        self.directory.mkdir(parents=True, exist_ok=True)
        self.process = spawn(self)
        _running.append(self)

    def stop(self) -> None:
        """Ask the process to end, and wait; if it does not end in time, kill it and raise an error."""
        if self.process is None:
            return
        self.process.terminate()
        try:
            self.process.wait(STOPPED_WITHIN_S)
        except subprocess.TimeoutExpired:
            self.abort()
            raise ServerFailedError(self._failure(f"did not end within {STOPPED_WITHIN_S} s of SIGTERM")) from None
        finally:
            self.kill()

    def abort(self) -> None:
        """End the process with SIGABRT, on which Python and Go write the stacks of all threads to the log."""
        if self.process is not None and os.name == "posix":
            self.process.send_signal(signal.SIGABRT)
            with contextlib.suppress(subprocess.TimeoutExpired):  # a stopped process only ends on SIGKILL
                self.process.wait(STOPPED_WITHIN_S)
        self.kill()

    def kill(self) -> None:
        """SIGKILL; returns when the process is gone."""
        if self.process is not None:
            self.process.kill()
            self.process.wait()
            self.process = None
        if self in _running:
            _running.remove(self)

    def wait_healthy(self) -> None:
        assert self.process is not None
        deadline = time.monotonic() + HEALTHY_WITHIN_S
        while not self.healthy():
            if self.process.poll() is not None:
                raise ServerFailedError(self._failure(f"ended with code {self.process.poll()}"))
            if time.monotonic() > deadline:
                self.abort()
                raise ServerFailedError(self._failure(f"was not healthy within {HEALTHY_WITHIN_S} s"))
            # Only the interval between two checks of the condition.
            time.sleep(0.02)

    def healthy(self) -> bool:
        host = self.address.rpartition(":")[0] if self.tls is None else "localhost"
        port = self.http_port or self.port
        connection = http.client.HTTPConnection(host, port, timeout=5)
        try:
            if self.tls is not None:
                # Wrapped before it connects: `ssl` leaks a socket that a starting server has already reset.
                connection.sock = self.tls.wrap_socket(socket.socket(), server_hostname=host)
                connection.sock.settimeout(5)
                connection.sock.connect((host, port))
            connection.request("GET", "/health")
            answer = connection.getresponse()
            body = json.loads(answer.read())
            return answer.status == 200 and str(body["health"]).lower() == "true"
        except (OSError, http.client.HTTPException, ValueError):
            return False
        finally:
            connection.close()

    def _failure(self, what: str) -> str:
        return f"{self.kind} at {self.url} {what}\n{' '.join(self.command)}\n{self.log_tail()}"


@contextlib.contextmanager
def forking() -> Iterator[None]:
    """In this block, lone trimaran servers are forked. Only on Linux, because macOS's libraries do not survive a fork."""
    global _fork_server
    with contextlib.closing(ForkServer(child_environment())) as forks:
        _fork_server = forks if sys.platform == "linux" else None
        try:
            yield
        finally:
            _fork_server = None


def spawn(server: Server) -> subprocess.Popen[bytes] | Forked:
    environment = child_environment() | server.environment
    if server.may_fork and _fork_server is not None and _fork_server.can_run(server.command, environment):
        return _fork_server.run(server.command, server.directory, server.log_path)
    with server.log_path.open("ab") as log:
        return subprocess.Popen(
            server.command,
            stdout=log,
            stderr=subprocess.STDOUT,
            stdin=subprocess.DEVNULL,
            env=environment,
            cwd=server.directory,
        )


@contextlib.contextmanager
def running(server: Server) -> Iterator[Server]:
    """Start the server, and stop it at the end of the block, however the block ends."""
    server.start()
    try:
        yield server
    finally:
        server.stop()


#: Flags for a test that fills etcd's quota. etcd updates its size only when it commits a batch, which by default may be
#: after all of the test's writes.
ETCD_COMMIT_EVERY_WRITE = ("--backend-batch-limit", "1")


def etcd(directory: Path, *flags: str, program: str | None = None) -> Server:
    """Describe a real etcd (not started). `program` overrides the etcd on the PATH."""
    url, peer = f"http://127.0.0.1:{free_port()}", f"http://127.0.0.1:{free_port()}"
    command = [program or require_tool("etcd"), *_common(directory, url), *("--listen-peer-urls", peer)]
    command += ["--initial-advertise-peer-urls", PEER_URL, "--initial-cluster", f"{MEMBER_NAME}={PEER_URL}"]
    return Server("etcd", [*command, *flags], url, directory)


def trimaran(directory: Path, *flags: str, tls: ssl.SSLContext | None = None, may_fork: bool = True) -> Server:
    """Describe a trimaran member (not started), run from the build under test by the interpreter that runs the tests.

    Pass `may_fork=False` if the test examines the server's memory or imports, needs a new hash seed, or sets resource limits,
    a umask or a signal mask for the server to inherit.
    """
    url = f"{'http' if tls is None else 'https'}://127.0.0.1:{free_port()}"
    command = [sys.executable, "-m", "trimaran", "serve", *_common(directory, url)]
    command += ["--listen-peer-urls", "http://127.0.0.1:0"]
    if dsn := os.environ.get(DSN_VARIABLE):
        schema = hashlib.sha256(str(directory).encode()).hexdigest()[:16]
        command += ["--order", "postgresql", "--order-option", f"dsn={dsn}", "--order-option", f"schema={schema}"]
    return Server("trimaran", [*command, *flags], url, directory, tls, may_fork=may_fork)


def running_server_logs() -> set[Path]:
    return {server.log_path for server in _running}


def log_tail(path: Path) -> str:
    try:
        with path.open("rb") as log:
            log.seek(max(0, log.seek(0, os.SEEK_END) - LOG_BYTES_SHOWN))
            return log.read().decode(errors="replace")
    except OSError as error:
        return f"(cannot read the log: {error})"


def _common(directory: Path, url: str) -> list[str]:
    return [
        *("--name", MEMBER_NAME, "--data-dir", str(directory / "data")),
        *("--listen-client-urls", url, "--advertise-client-urls", url),
    ]


def without_slowness(log: str) -> str:
    """The log without the warnings that depend on how busy the machine is."""
    return re.sub(r"(?m)^.*\bslow_(turn|disk|network|request)\b.*\n?", "", log)


def child_environment() -> dict[str, str]:
    """Return the environment without variables that would configure a server, set to import the build under test."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("ETCD", "TRIMARAN_"))}
    kept["PYTHONPATH"] = python_path()
    # A server's stdout is a file here, and after a crash its last lines are the most important.
    kept["PYTHONUNBUFFERED"] = "1"
    # For `Server.abort`.
    kept["PYTHONFAULTHANDLER"] = "1"
    # Without Python's bytecode cache, each start of a server would compile the whole source.
    kept.pop("PYTHONDONTWRITEBYTECODE", None)
    return kept

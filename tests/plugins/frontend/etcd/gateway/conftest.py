"""Servers for the gateway's tests, and a virtual environment with other projects' clients."""

from __future__ import annotations

import fcntl
import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.servers import ETCD, Server, etcd, require_tool, running, trimaran

#: They have many dependencies, which nothing else here needs.
CLIENTS = ("etcd3gw>=2.4", "tooz>=7", "patroni[etcd3]>=5", "psycopg[binary]")
INSTALLED_WITHIN_S = 240.0
SCRIPT_WITHIN_S = 120.0
HERE = Path(__file__).parent

RunClient = Callable[[str, Server], str]


@pytest.fixture(scope="session")
def member(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    """One trimaran server shared by all tests that use only their own keys."""
    with running(trimaran(tmp_path_factory.mktemp("trimaran"))) as server:
        yield server


@pytest.fixture(scope="session")
def real_etcd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    require_tool("etcd")
    with running(etcd(tmp_path_factory.mktemp("etcd"))) as server:
        yield server


@pytest.fixture(params=["trimaran", ETCD])
def either(request: pytest.FixtureRequest) -> Server:
    """`member`, or an etcd server that is shared in the same way: the test must pass with both."""
    server: Server = request.getfixturevalue("member" if request.param == "trimaran" else "real_etcd")
    return server


@pytest.fixture(scope="session")
def client_python(pytestconfig: pytest.Config, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Python in an environment with CLIENTS, created once in pytest's cache; skips the test if that is impossible."""
    cache = getattr(pytestconfig, "cache", None)  # missing with -p no:cacheprovider
    directory: Path = tmp_path_factory.mktemp("clients") if cache is None else cache.mkdir("gateway-clients")
    with (directory / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # other workers share the cache
        return _with_clients(directory)


def _with_clients(directory: Path) -> Path:
    python = directory / "venv" / "bin" / "python"
    made = directory / "made-of"
    wanted = "\n".join((sys.version, *CLIENTS))
    if made.exists() and made.read_text() == wanted and python.exists():
        return python
    try:
        subprocess.run([sys.executable, "-m", "venv", "--clear", str(directory / "venv")], check=True)
        pip = [str(python), "-m", "pip", "install", "--quiet", "--disable-pip-version-check", *CLIENTS]
        subprocess.run(pip, check=True, capture_output=True, timeout=INSTALLED_WITHIN_S)
    except (subprocess.CalledProcessError, subprocess.TimeoutExpired) as error:
        told = (getattr(error, "stderr", None) or b"").decode(errors="replace")[-500:]
        reason = f"the clients could not be installed ({', '.join(CLIENTS)}): {error}; {told}"
        if os.environ.get("CI"):
            pytest.fail(reason, pytrace=False)
        pytest.skip(reason)
    made.write_text(wanted)
    return python


@pytest.fixture
def run_client(client_python: Path) -> RunClient:
    """Run a script of clients/ against a server; return its output, or fail if its exit code is not 0."""

    def run(script: str, server: Server) -> str:
        command = [str(client_python), str(HERE / "clients" / script), str(server.port)]
        done = subprocess.run(command, capture_output=True, text=True, timeout=SCRIPT_WITHIN_S, check=False)
        assert done.returncode == 0, f"{script} against {server.kind}:\n{done.stdout[-2000:]}\n{done.stderr[-4000:]}"
        return done.stdout

    return run

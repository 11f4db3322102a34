"""Other projects' clients, unchanged: PyPI's etcd3 and aetcd, npm's etcd3, jetcd. Each script checks its results."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.compatibility.interop.clients import (
    SCRIPTS,
    passes,
    server,
    test_node_etcd3,
    test_python_aetcd,
    test_python_etcd3,
)
from tests.servers import Server, etcd, running, trimaran

__all__ = ["server", "test_node_etcd3", "test_python_aetcd", "test_python_etcd3"]

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def jetcd(tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    """The command line of jetcd's script. Skips without Maven or its repository, in CI too: tests install neither."""
    java, maven = shutil.which("java"), shutil.which("mvn")
    if java is None or maven is None or shutil.which("javac") is None:
        pytest.skip("a JDK with Maven is not installed on this machine")
    folder = tmp_path_factory.mktemp("jetcd")
    shutil.copytree(SCRIPTS / "jetcd", folder, dirs_exist_ok=True)
    copied = subprocess.run(
        [maven, "-q", "-B", "dependency:copy-dependencies", "-DoutputDirectory=lib"],
        cwd=folder,
        capture_output=True,
        text=True,
        timeout=600,
        check=False,
    )
    if copied.returncode:
        pytest.skip(f"jetcd cannot be fetched: {copied.stdout.strip()[-300:]}")
    return [java, "-cp", f"{folder / 'lib'}/*", str(folder / "JetcdClient.java")]


@pytest.mark.parametrize("kind", [trimaran, etcd])
@pytest.mark.timeout(900)  # may download jetcd
def test_jetcd(jetcd: list[str], tmp_path: Path, kind: Callable[[Path], Server]) -> None:
    """Also against etcd, to check that the script expects what etcd does."""
    with running(kind(tmp_path / "server")) as server:
        passes(*jetcd, server.url)

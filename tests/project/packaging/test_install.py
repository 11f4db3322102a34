"""An installation as users make it, outside the checkout: the server works, and reports its build."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import trimaran
from tests.servers import IMPORT_DIRS, REPOSITORY, Server, free_port, running

pytestmark = pytest.mark.long

PYTHONS = ("python3.11", "python3.12", "python3.13", "python3.14")
#: Names a wheel that pip has made from a git URL: compiling takes minutes, so a run of all tests does it once.
WHEEL = "TRIMARAN_TEST_WHEEL"
#: Environment variables that would affect the new environment.
_OURS = ("PYTHONPATH", "TRIMARAN_COMPILE")


def run(*command: object, within: Path, **environment: str) -> str:
    clean = {name: value for name, value in os.environ.items() if name not in _OURS} | environment
    words = [str(word) for word in command]
    done = subprocess.run(words, capture_output=True, text=True, env=clean, cwd=within, timeout=900, check=False)
    assert done.returncode == 0, f"{' '.join(words)}\n{done.stdout[-3000:]}\n{done.stderr[-3000:]}"
    return done.stdout


@pytest.fixture(scope="module")
def source(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A git repository with the files as they are now, committed or not."""
    folder = tmp_path_factory.mktemp("source")
    listed = run("git", "ls-files", "-co", "--exclude-standard", within=REPOSITORY).splitlines()
    for name in filter(lambda name: (REPOSITORY / name).is_file(), listed):
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(REPOSITORY / name, folder / name)
    run("git", "init", "--quiet", within=folder)
    run("git", "add", "--all", within=folder)
    run("git", "-c", "user.name=t", "-c", "user.email=t@example.org", "commit", "--quiet", "-m", "all", within=folder)
    return folder


def install(python: str, package: str, folder: Path, **environment: str) -> Path:
    """The `trimaran` command of a new environment with the package in it."""
    run(python, "-m", "venv", folder / "venv", within=folder)
    run(folder / "venv/bin/pip", "install", "--quiet", package, within=folder, **environment)
    return folder / "venv/bin/trimaran"


def run_readme_programs(python, folder, **environment):
    (folder / "readme").mkdir()
    programs = re.findall(r"```python\n(.*?)```", (REPOSITORY / "README.md").read_text(), re.DOTALL)
    assert [bool(run(python, "-c", each, within=folder / "readme", **environment)) for each in programs] == [True] * 3


def run_quick_start(python, folder):
    run(python, "-m", "pip", "install", "--quiet", "fastapi", "httpx", "pytest", within=folder)
    shop = shutil.copytree(REPOSITORY / "docs/examples/shop", folder / "shop")
    assert "1 passed" in run(python, "-m", "pytest", within=shop)


def serves(command: Path, folder: Path) -> str:
    """Put and get a key with the installed server and command; returns the version that the server reports."""
    url = f"http://127.0.0.1:{free_port()}"
    flags = ["--data-dir", str(folder / "data"), "--listen-client-urls", url, "--advertise-client-urls", url]
    server = Server(
        "installed trimaran", [str(command), "serve", *flags, "--listen-peer-urls", "http://127.0.0.1:0"], url, folder
    )
    server.environment["PYTHONPATH"] = ""
    with running(server):
        assert run(command, "put", "hello", "world", "--endpoints", url, within=folder) == "OK\n"
        assert run(command, "get", "hello", "--endpoints", url, within=folder) == "hello\nworld\n"
    run_readme_programs(command.with_name("python"), folder)
    return run(command, "--version", within=folder)


@pytest.mark.timeout(1200)  # compiles the wheel, unless CI provides it
def test_git_url_installs_the_compiled_build(source: Path, tmp_path: Path) -> None:
    if shutil.which("gcc") is None and shutil.which("cc") is None:
        pytest.skip("no C compiler is installed on this machine")
    command = install(sys.executable, os.environ.get(WHEEL) or f"git+file://{source}", tmp_path)
    pattern = rf"trimaran, version {trimaran.__version__}, commit [0-9a-f]{{7,}}(-dirty)? \(compiled\)\n"
    assert re.fullmatch(pattern, serves(command, tmp_path))
    module = "import trimaran.mvcc.store as store; print(store.__file__)"
    assert run(command.with_name("python"), "-c", module, within=tmp_path).endswith(".so\n")
    run_quick_start(command.with_name("python"), tmp_path)


@pytest.mark.parametrize("python", PYTHONS)
def test_sdist_installs_and_serves(python: str, source: Path, tmp_path: Path) -> None:
    found = shutil.which(python)
    if found is None or subprocess.run([found, "-c", ""], capture_output=True, check=False).returncode:
        pytest.skip(f"{python} is not installed on this machine")
    run(sys.executable, "-m", "hatchling", "build", "-t", "sdist", "-d", tmp_path, within=source)
    (sdist,) = tmp_path.glob("*.tar.gz")
    command = install(found, str(sdist), tmp_path, TRIMARAN_COMPILE="0")
    assert f"commit {head(source)} (pure Python: TRIMARAN_COMPILE=0 asked for it" in serves(command, tmp_path)


def head(source: Path) -> str:
    return run("git", "rev-parse", "--short=7", "HEAD", within=source).strip()


def version_of(path: str, within: Path) -> str:
    return run(sys.executable, "-m", "trimaran", "--version", within=within, PYTHONPATH=path)


def test_git_url_records_its_commit_and_runs_the_quick_start(source: Path, tmp_path: Path) -> None:
    command = install(sys.executable, f"git+file://{source}", tmp_path, TRIMARAN_COMPILE="0")
    assert f"commit {head(source)} (pure Python: TRIMARAN_COMPILE=0" in serves(command, tmp_path)
    run_quick_start(command.with_name("python"), tmp_path)


def test_checkout_reports_its_current_commit(source: Path, tmp_path: Path) -> None:
    checkout = tmp_path / "checkout"
    run("git", "clone", "--quiet", source, checkout, within=tmp_path)
    path = os.pathsep.join(str(checkout / part) for part in IMPORT_DIRS)
    assert f"commit {head(source)} (" in version_of(path, tmp_path)
    (checkout / "README.md").write_text("modified")
    assert f"commit {head(source)}-dirty (" in version_of(path, tmp_path)
    (checkout / ".git").rename(tmp_path / ".git")
    assert "commit unknown (" in version_of(path, tmp_path)

"""A program's first `open_store_blocking` launches the host before it imports the client."""

import subprocess
import sys

import pytest

import trimaran
from tests.apps.host.shared.hosts import has_host, until
from tests.servers import child_environment
from trimaran_host.shared.head_start import head_start
from trimaran_host.shared.run_directory import RunDirectory

_SCRIPT = """
import sys, trimaran

def show(event, arguments):
    if event == "subprocess.Popen" and "trimaran_host" in str(arguments[1]):
        print([name for name in ("trio", "asyncio", "google.protobuf", "trimaran_client.client") if name in sys.modules])

sys.addaudithook(show)
with trimaran.open_store_blocking("data") as store:
    print(store.increment("runs"))
"""


def run_script(folder):
    command = [sys.executable, "-W", "error", "-c", _SCRIPT]
    return subprocess.run(command, cwd=folder, env=child_environment(), capture_output=True, text=True, check=False)


def test_one_host_is_launched_before_the_heavy_imports_and_exits_with_the_script(tmp_path):
    for count in (1, 2):
        done = run_script(tmp_path)
        assert (done.stdout, done.stderr) == (f"[]\n{count}\n", "")
        assert not has_host(tmp_path / "data")


def test_host_is_ready_without_the_client_and_unused_libraries(tmp_path, monkeypatch):
    trimaran.open_node_blocking(data_dir=tmp_path).close()
    monkeypatch.setenv("PYTHONPROFILEIMPORTTIME", "1")
    trimaran.open_store_blocking(tmp_path).close()
    start, _ = RunDirectory(tmp_path).log.read_text().split("INFO ready")
    loaded = {line.rpartition("|")[2].strip() for line in start.splitlines()}
    assert "trimaran_host.background" in loaded
    assert not loaded & {"asyncio", "click", "cryptography", "structlog", "trimaran_client.calls.backend"}


def test_error_of_the_host_still_reaches_the_program(tmp_path):
    (tmp_path / "data").mkdir()
    (tmp_path / "data/format").write_text("damaged")
    assert "format" in run_script(tmp_path).stderr.splitlines()[-1]


def test_host_exits_if_the_imports_are_interrupted(tmp_path):
    with pytest.raises(KeyboardInterrupt), head_start(tmp_path):
        raise KeyboardInterrupt
    assert not RunDirectory(tmp_path).observe().clients
    until(lambda: not has_host(tmp_path))


def test_no_host_is_launched_on_the_directory_of_an_embedded_node(tmp_path):
    with trimaran.open_node_blocking(data_dir=tmp_path), head_start(tmp_path):
        assert not RunDirectory(tmp_path).log.exists()


@pytest.mark.parametrize("location", [None, "", "unix://socket", "http://localhost:1", "member.toml"])
def test_other_locations_create_nothing(location, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with head_start(location):
        assert not list(tmp_path.iterdir())

"""What only Windows does: its refusals, paths, arguments and Ctrl-C."""

import _thread
import asyncio
import json
import socket
import subprocess
import sys
from pathlib import Path

import pytest
import trio
from click.testing import CliRunner

import trimaran
from tests.servers import etcd, free_port, running
from trimaran_cli import builtin, main
from trimaran_cli.command_list import POSIX_ONLY
from trimaran_support.readiness import wait_ready
from trimaran_support.times import format_time
from trimaran_testing.cluster import open_cluster

pytestmark = pytest.mark.skipif(sys.platform != "win32", reason="only for Windows")
REFUSAL = "needs Linux or macOS; on Windows, trimaran is only a client. Use WSL"


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    with running(etcd(tmp_path_factory.mktemp("etcd"))) as server:
        yield server.url


def command(url, *words):
    flags = [f"--endpoints={url}", "--command-timeout=30s", "--dial-timeout=30s"]
    done = subprocess.run([sys.executable, "-m", "trimaran", *flags, *words], input=b"", capture_output=True)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.parametrize("module", [trimaran, trimaran.client, trimaran.errors, trimaran.recipes])
def test_every_public_name_can_be_imported(module):
    assert all(getattr(module, name) is not None for name in module.__all__)


async def enter(opening):
    async with opening():
        pass


@pytest.mark.parametrize(
    "use",
    [
        lambda: trimaran.open_store_blocking("data"),
        lambda: trimaran.open_store("data"),
        lambda: trimaran.open_node_blocking(data_dir="data"),
        lambda: trio.run(enter, trimaran.open_node),
        lambda: asyncio.run(enter(trimaran.open_node_asyncio)),
        lambda: trimaran.connect_blocking(r"C:\data"),
        lambda: trimaran.connect(r".\data"),
        lambda: trio.run(enter, lambda: open_cluster(3, Path("cluster"))),
        lambda: trimaran.connect("unix://socket"),
    ],
)
def test_local_store_is_refused_and_leaves_nothing(use, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(trimaran.StartupError, match=REFUSAL):
        use()
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    "words",
    [
        *sorted(POSIX_ONLY),
        "check .",
        "defrag --data-dir .",
        "get k --endpoints .",
        "lock name program",
        "snapshot restore file",
        "snapshot status file",
    ],
)
def test_local_command_is_refused(words, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "file").touch()
    result = CliRunner().invoke(main, words.split(), catch_exceptions=False)
    assert (result.exit_code, REFUSAL in result.stderr) == (1, True), result.output


@pytest.mark.parametrize("name", sorted({each.name for each in builtin.trimaran_commands().commands} - POSIX_ONLY))
def test_other_command_loads(name):
    assert CliRunner().invoke(main, [name, "--help"], catch_exceptions=False).exit_code == 0


@pytest.mark.parametrize("value", ["*", "~", "%PATH% $PATH", "żółw 🐢", "a\nb"])
def test_argument_is_stored_as_it_is(url, value):
    command(url, "put", "k", value)
    with trimaran.open_store_blocking(url) as store:
        assert store.get("k").value == value.encode()


def test_files_with_a_drive_are_written_and_replaced(url, tmp_path):
    command(url, "put", "exported", "ż\n")
    for _ in range(2):
        command(url, "snapshot", "save", tmp_path / "ż.db")
        command(url, "export", "exported", tmp_path / "keys.json")
    assert {path.name for path in tmp_path.iterdir()} == {"ż.db", "keys.json"}
    assert "exported" in str(json.loads((tmp_path / "keys.json").read_bytes()))
    command(url, "del", "exported")
    command(url, "import", tmp_path / "keys.json", "--yes")
    assert command(url, "get", "exported", "--print-value-only") == "ż\n\n".encode()


def test_refused_connection_names_its_cause():
    with (
        trimaran.connect_blocking(f"127.0.0.1:{free_port()}", timeout_s=5) as client,
        pytest.raises(trimaran.errors.ApiError, match="refused"),
    ):
        client.get("k")


def test_ctrl_c_ends_the_wait_for_a_lock(url):
    with trimaran.connect_blocking(url) as holder, trimaran.connect_blocking(url) as waiter, holder.lock("l"):
        with holder.watch_prefix("l/") as queued:
            _thread.start_new_thread(lambda: (next(queued), _thread.interrupt_main()), ())
            with pytest.raises(KeyboardInterrupt), waiter.lock("l"):
                pass
        assert waiter.get("l") is None


def test_closed_pipe_ends_a_command_quietly(url):
    command(url, "put", "k", "v")
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen([sys.executable, "-m", "trimaran", "get", "k", f"--endpoints={url}"], **pipes) as process:
        process.stdout.close()
        assert (process.stderr.read(), process.wait()) == (b"", 141)


def test_time_that_has_no_local_form_is_shown_in_utc():
    assert format_time(99_999_999_999) == "5138-11-16T09:46:39Z"


@pytest.mark.parametrize("waits_max", [1, 500])
def test_waits_survive_cancelled_ones_and_closed_sockets(waits_max, monkeypatch):
    monkeypatch.setattr("trimaran_support.proactor._WAITS_MAX", waits_max)

    async def main():
        for _ in range(200):
            ours, theirs = socket.socketpair()
            with ours, theirs:
                cancelled = asyncio.create_task(wait_ready(ours, is_write=False))
                await asyncio.sleep(0)
                theirs.send(b"x")
                cancelled.cancel()
                ours.recv(1)
                waiting, abandoned = (asyncio.create_task(wait_ready(each, is_write=False)) for each in (ours, theirs))
                await asyncio.wait([cancelled])
                theirs.send(b"y")
                await waiting
                abandoned.cancel()
            assert cancelled.cancelled()

    asyncio.run(asyncio.wait_for(main(), 60))

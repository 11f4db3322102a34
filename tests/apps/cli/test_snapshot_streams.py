"""`trimaran snapshot` with pipes, signals, and members that stop responding: it ends, and leaves nothing behind."""

import os
import pty
import signal
import subprocess
import sys
from contextlib import contextmanager
from functools import partial

import pytest
import trio
from click.testing import CliRunner

from tests.build import python_path
from tests.lib.client.scripted import data, serving
from tests.servers import running, trimaran
from tests.system.cluster.harness import wait_for
from trimaran.api import messages as pb
from trimaran_cli import main
from trimaran_client import connect_blocking

PIPE = subprocess.PIPE
VALUE = b"plaintext " * 100_000


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    with running(trimaran(tmp_path_factory.mktemp("member"))) as server:
        with connect_blocking(server.url) as client:
            for number in range(3):
                client.put(f"k{number}", VALUE)
        yield server


@pytest.fixture
def temporary(tmp_path):
    (tmp_path / "tmp").mkdir()
    return tmp_path / "tmp"


def cli(*words, exit_code=0, **keywords):
    result = CliRunner().invoke(main, [str(word) for word in words], catch_exceptions=False, **keywords)
    assert result.exit_code == exit_code, result.output
    return result


@contextmanager
def started(temporary, *words, **streams):
    command = [sys.executable, "-m", "trimaran", "snapshot", *map(str, words)]
    variables = os.environ | {"PYTHONPATH": python_path(), "TMPDIR": str(temporary)}
    with subprocess.Popen(command, env=variables, **{"stdout": PIPE, "stderr": PIPE} | streams) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.mark.parametrize("encrypted", [False, True])
def test_snapshot_passes_through_pipes(encrypted, member, temporary, tmp_path):
    cli("encryption", "add-key", tmp_path / "key")
    key = ("--encryption-key-file", tmp_path / "key") if encrypted else ()
    with started(temporary, "save", "-", "--endpoints", member.url, *key) as process:
        saved, report = process.communicate()
    assert (process.returncode, b"plaintext" in saved) == (0, not encrypted), report
    assert b"saved to standard output" in report
    assert '"revision": 4' in cli("snapshot", "status", "-", "-w", "json", *key, input=saved).stdout
    restore = partial(cli, "snapshot", "restore", "-", "--data-dir", tmp_path / "data", "--plaintext", *key)
    assert "standard input" in restore(input=saved[:-5000], exit_code=1).stderr
    assert "revision 4" in restore(input=saved).stdout


def test_pipe_with_a_name_is_read_but_not_replaced(member, temporary, tmp_path):
    os.mkfifo(pipe := tmp_path / "pipe")
    assert "not a regular file" in cli("snapshot", "save", pipe, "--endpoints", member.url, exit_code=1).stderr
    assert pipe.is_fifo()
    cli("snapshot", "save", tmp_path / "saved", "--endpoints", member.url)
    with started(temporary, "status", "/dev/stdin", "-w", "json", stdin=PIPE) as process:
        assert b'"revision": 4' in process.communicate((tmp_path / "saved").read_bytes())[0]


@pytest.mark.parametrize(("command", "stream"), [("save", "stdout"), ("restore", "stdin")])
def test_terminal_is_refused(command, stream, member, temporary, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    ours, theirs = pty.openpty()
    with (
        open(ours, "rb"),
        open(theirs, "rb") as terminal,
        started(temporary, command, "-", "--endpoints", member.url, **{stream: terminal}) as process,
    ):
        assert b"is a terminal" in process.communicate()[1]
    assert process.returncode != 0


def test_offline_commands_ignore_connection_flags(member, tmp_path):
    flags = ["--endpoints", member.url, "--command-timeout=30s", "--insecure-skip-tls-verify", "--user", "a:b"]
    cli(*flags, "snapshot", "save", tmp_path / "saved")
    assert '"revision": 4' in cli(*flags, "-w=json", "snapshot", "status", tmp_path / "saved").stdout
    assert "revision 4" in cli(*flags, "snapshot", "restore", tmp_path / "saved", "--data-dir", tmp_path / "d").stdout


def test_save_to_an_unread_pipe_ends_on_sigterm(member, temporary):
    with started(temporary, "save", "-", "--endpoints", member.url) as process:
        assert process.stdout.read(1)
        process.terminate()
        assert (process.wait(60), process.stderr.read()) == (143, b"")


def test_save_to_a_closed_pipe_fails(member, temporary):
    with started(temporary, "save", "-", "--endpoints", member.url) as process:
        process.stdout.close()
        assert process.wait(60) == 1
        assert b"was not saved" in process.stderr.read()


def test_stopped_restore_removes_its_temporary_copy(temporary, tmp_path):
    with started(temporary, "restore", "-", "--data-dir", tmp_path / "data", stdin=PIPE) as process:
        wait_for("the copy", lambda: list(temporary.glob("*/snapshot.db")))
        process.terminate()
        assert process.wait(60) == 143
    assert set(tmp_path.rglob("*")) == {temporary, tmp_path / ".data.incomplete-restore"}


async def stall(peer, stalled):
    """Send the first part of a snapshot, and then nothing but acknowledgements of pings."""
    await peer.greet()
    stream_id, _ = await peer.whole_request()
    first = pb.SnapshotResponse(blob=bytes(4096), remaining_bytes=4096).SerializeToString()
    await peer.say(peer.headers(stream_id), data(stream_id, first))
    stalled.set()
    await peer.until_gone()


@pytest.mark.parametrize("stop", [signal.SIGTERM, signal.SIGHUP])
def test_stopped_save_removes_its_partial_file(stop, temporary):
    async def run():
        stalled = trio.Event()
        async with serving(partial(stall, stalled=stalled)) as url:
            with started(temporary, "save", temporary / "saved", "--plaintext", "--endpoints", url) as process:
                await stalled.wait()
                assert list(temporary.glob("saved.*.part"))
                process.send_signal(stop)
                return await trio.to_thread.run_sync(process.wait, 60)

    previous = signal.signal(signal.SIGHUP, signal.SIG_DFL)  # under nohup, the command would inherit SIG_IGN
    try:
        assert trio.run(run) == 128 + stop
    finally:
        signal.signal(signal.SIGHUP, previous)
    assert not list(temporary.iterdir())


def against(script, *words, exit_code=1):
    async def run():
        async with serving(script) as url:
            return await trio.to_thread.run_sync(partial(cli, *words, "--endpoints", url, exit_code=exit_code))

    return trio.run(run)


@pytest.mark.parametrize("words", ["snapshot save saved", "watch key", "watch -i"])
def test_login_that_gets_no_response_times_out(words, tmp_path, monkeypatch):
    async def without_quorum(peer):
        await peer.greet()
        await peer.until_gone()

    monkeypatch.chdir(tmp_path)
    result = against(without_quorum, *words.split(), "--user", "root:secret", "--command-timeout", "50ms")
    assert "a login needs a quorum" in result.stderr
    assert not list(tmp_path.iterdir())


@pytest.mark.long
def test_frozen_member_ends_the_save(tmp_path):
    async def frozen(peer):
        peer.mute = True
        await stall(peer, trio.Event())

    result = against(frozen, "snapshot", "save", tmp_path / "saved", "--plaintext", "--keepalive-timeout", "50ms")
    assert "did not acknowledge a PING" in result.stderr
    assert not list(tmp_path.iterdir())


def test_pings_do_not_make_the_server_close_a_silent_snapshot(tmp_path, monkeypatch):
    """Like etcd, a member closes a connection that is pinged too often. etcdctl's default interval is too short."""
    peers = []

    async def silent(peer):
        peers.append(peer)
        await stall(peer, trio.Event())

    monkeypatch.setattr("trimaran_client.recipes.snapshot._NEXT_BYTE_S", 0.2)
    assert (
        "sent nothing"
        in against(silent, "snapshot", "save", tmp_path / "saved", "--plaintext", "--keepalive-time", "1ms").stderr
    )
    assert [peer.pings for peer in peers] == [0]


def test_member_that_never_says_whether_it_is_encrypted_is_refused(tmp_path, monkeypatch):
    async def silent(peer):
        await peer.greet()
        await peer.until_gone()

    monkeypatch.setattr("trimaran_client.recipes.snapshot._NEXT_BYTE_S", 0.2)
    assert "may be encrypted" in against(silent, "snapshot", "save", tmp_path / "saved").stderr
    assert not list(tmp_path.iterdir())

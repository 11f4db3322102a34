"""A member's process in its surroundings: limits, signals, volumes, sockets and log outputs."""

import json
import os
import re
import resource
import shutil
import signal
import stat
import subprocess
import sys
import threading
from pathlib import Path
from urllib.request import urlopen

import pytest

import trimaran
from tests.plugins.storage.encrypted.keys import cli
from tests.servers import child_environment, running
from tests.servers import trimaran as server
from tests.system.cluster.harness import wait_for
from trimaran.hooks.storage import StorageForeignError
from trimaran.runtime.base.config import ConfigError
from trimaran_settings.logs import make_logger
from trimaran_support.log_output import BACKLOG_MAX, LogOutput, drain_outputs, dropped_lines
from trimaran_testing.recording import KeptLog
from trimaran_tools.ownership import keeping_owner

only_root = pytest.mark.skipif(os.geteuid() != 0, reason="changes the owner of files")
USER = 4321


def test_soft_limit_of_open_files_is_raised(tmp_path):
    member = server(tmp_path, "--storage=memory")
    member.command[:0] = ["sh", "-c", 'ulimit -Sn 200 && exec "$@"', "sh"]
    with running(member):
        soft, hard = resource.prlimit(member.process.pid, resource.RLIMIT_NOFILE)
    assert soft == hard > 200


def test_sigterm_ends_process_one_during_its_imports():
    namespace = ["unshare", "--map-root-user", "--pid", "--fork"]
    if not shutil.which("unshare") or subprocess.run([*namespace, "true"], check=False).returncode:
        pytest.skip("no PID namespaces")
    program = (
        "import os, sys\n"
        "sys.addaudithook(lambda event, args: event == 'import' and args[0] == 'click' and os.kill(1, 15))\n"
        "import trimaran_cli\n"
    )
    command = [*namespace, sys.executable, "-c", f"import os; assert os.getpid() == 1\n{program}"]
    assert subprocess.run(command, env=child_environment(), check=False).returncode == 128 + signal.SIGTERM


@pytest.mark.parametrize(
    "setting", ["auto-compaction-retention", "auto-compaction-mode", "log-level", "log-format", "metrics"]
)
def test_empty_value_is_accepted_where_etcd_accepts_it(setting):
    cli("config", "show", f"--{setting}=")


def test_toml_error_is_reported_as_such_whatever_the_files_name(tmp_path):
    file = tmp_path / "cluster.conf"
    file.write_text('# a cluster\nname = "one"\nlisten-client-urls = "http://127.0.0.1:2379\n')
    assert "line 3" in cli("config", "show", "--config-file", file, exit_code=2).stderr.partition("not valid TOML")[2]


@pytest.mark.parametrize(
    ("given", "mode"), [({}, 0o600), ({"unix_socket_mode": "660"}, 0o660), ({"unix_socket_mode": 0o666}, 0o666)]
)
def test_mode_of_a_unix_socket(tmp_path, monkeypatch, given, mode):
    monkeypatch.chdir(tmp_path)
    with trimaran.open_node_blocking(storage="memory", listen_client_urls="unix://kv.sock", **given):
        assert stat.S_IMODE(Path("kv.sock").stat().st_mode) == mode


@pytest.mark.parametrize("mode", [660, "rw", "4755", True])
def test_invalid_socket_mode_is_refused(mode):
    with pytest.raises(ConfigError, match="three octal digits"):
        trimaran.open_node_blocking(storage="memory", unix_socket_mode=mode)


# Volumes.


@pytest.fixture
def backup(tmp_path):
    """`tmp_path / "data"` has a later value than this snapshot."""
    with trimaran.open_node_blocking(data_dir=tmp_path / "data", listen_client_urls="http://127.0.0.1:0") as node:
        node.put("k", b"saved")
        cli("snapshot", "save", tmp_path / "backup.db", "--endpoints", node.client_urls[0])
        node.put("k", b"later")
    return tmp_path / "backup.db"


def owners(folder):
    return {(path.lstat().st_uid, path.lstat().st_gid) for path in folder.rglob("*")}


@only_root
@pytest.mark.parametrize("storage", ["sqlite", "lmdb"])
@pytest.mark.parametrize("command", [("defrag", "--data-dir"), ("check",)], ids=["defrag", "check"])
def test_offline_command_of_root_leaves_a_volume_to_its_user(tmp_path, storage, command):
    with trimaran.open_node_blocking(data_dir=tmp_path, storage=storage) as node:
        node.put("k", b"v")
    (tmp_path / "lock").unlink()
    for path in tmp_path.rglob("*"):
        os.chown(path, USER, USER)
    os.chown(tmp_path, 0, USER)
    tmp_path.chmod(0o2770)
    cli(*command, tmp_path, f"--storage={storage}")
    assert (tmp_path.stat().st_uid, stat.S_IMODE(tmp_path.stat().st_mode)) == (0, 0o2770)
    assert owners(tmp_path) == {(USER, USER)}


@only_root
def test_restore_of_root_into_a_users_volume_belongs_to_that_user(tmp_path, backup):
    volume = tmp_path / "volume"
    volume.mkdir(0o750)
    os.chown(volume, USER, USER)
    (volume / "secret.key").touch()
    cli("snapshot", "restore", backup, "--data-dir", volume, "--wal-dir", tmp_path / "disk" / "wal")
    assert owners(tmp_path / "disk") == {(USER, USER)}
    assert (volume / "secret.key").stat().st_uid == 0
    (volume / "secret.key").unlink()
    assert owners(volume) == {(USER, USER)}
    assert stat.S_IMODE(volume.stat().st_mode) == 0o750


@only_root
def test_user_cannot_get_roots_files_by_changing_the_directory_meanwhile(tmp_path):
    data, secrets = tmp_path / "data", tmp_path / "secrets"
    for folder in (data, secrets):
        folder.mkdir()
    os.chown(data, USER, USER)
    for name in ("recent", "old"):
        (secrets / name).touch()
    os.utime(secrets / "old", (0, 0))
    with keeping_owner(data):
        (data / "log-dir").symlink_to(secrets)
        (secrets / "old").rename(data / "moved")
        (data / "created").touch()
    assert [path.stat().st_uid for path in (secrets / "recent", data / "moved", data / "created")] == [0, 0, USER]


@pytest.mark.parametrize(("forced", "token"), [(False, "etcd-cluster"), (True, "etcd-cluster"), (False, "other")])
def test_member_file_of_a_restored_directory_is_refused(tmp_path, backup, forced, token):
    data = tmp_path / "data"
    cli("snapshot", "restore", backup, "--data-dir", tmp_path / "restored", "--initial-cluster-token", token)
    original = (data / "member").read_bytes()
    shutil.copy(tmp_path / "restored" / "member", data)
    with pytest.raises(StorageForeignError, match=r"member was replaced.*holds no data"):
        trimaran.open_node_blocking(data_dir=data, force_new_cluster=forced)
    (data / "member").write_bytes(original)
    with trimaran.open_node_blocking(data_dir=data) as node:
        assert node.get("k").value == b"later"


@pytest.mark.usefixtures("backup")
def test_member_directory_of_etcd_is_refused(tmp_path):
    (tmp_path / "data" / "member").unlink()
    (tmp_path / "data" / "member" / "snap").mkdir(parents=True)
    with pytest.raises(StorageForeignError, match="holds no data"):
        trimaran.open_node_blocking(data_dir=tmp_path / "data")


@pytest.mark.usefixtures("backup")
def test_earlier_copy_of_the_member_file_causes_a_warning_but_a_copied_directory_does_not(tmp_path):
    def warns(data):
        log = KeptLog()
        trimaran.open_node_blocking(data_dir=data, log=log).close()
        return any(event == "member_file_changed" for event, _ in log.lines)

    data, member = tmp_path / "data", tmp_path / "data" / "member"
    shutil.copytree(data, tmp_path / "copy")
    assert not warns(tmp_path / "copy")
    assert not warns(data)

    def put_back():  # until the file system's coarse clock has advanced
        shutil.copy2(tmp_path / "copy" / "member", member)
        return member.stat().st_ctime_ns > (data / "lock").stat().st_mtime_ns

    wait_for("a later time", put_back)
    assert warns(data)
    assert not warns(data)


# Log outputs.


def test_unread_pipe_drops_lines_and_reports_their_number(monkeypatch):
    reading, writing = os.pipe()
    before, count = dropped_lines(), 3 * BACKLOG_MAX // 1000
    with open(reading, encoding="utf-8") as reader, open(writing, "w", encoding="utf-8") as writer:
        monkeypatch.setattr(sys, "stderr", writer)
        log = make_logger("info", member="m1")
        for number in range(count):
            log.info("filler", number=number, text="x" * 1000)
        dropped = dropped_lines() - before
        events = []
        while sum(each["event"] == "filler" for each in events) < count - dropped:
            events.append(json.loads(reader.readline()))
        drain_outputs()
    numbers = [each["number"] for each in events if each["event"] == "filler"]
    assert numbers == sorted(numbers)
    assert sum(each["count"] for each in events if each["event"] == "log_lines_dropped") == dropped > 0


def test_lines_lost_to_a_full_disk_are_reported_once_there_is_space():
    written, is_full = [], threading.Event()

    def write(text):
        if is_full.is_set():
            written.append(text[:2])
            raise OSError("No space left on device")
        written.append(text)

    output = LogOutput(write, lambda count: f"lost {count}\n", may_block=False)
    is_full.set()
    output.write("first\n")
    output.write("second\n")
    is_full.clear()
    output.write("third\n")
    output.write("fourth\n")
    assert "".join(written).splitlines()[-3:] == ["lost 2", "third", "fourth"]


def test_log_does_not_follow_a_closed_streams_descriptor_into_another_file(tmp_path, monkeypatch):
    with (tmp_path / "log").open("w") as stream:
        monkeypatch.setattr(sys, "stderr", stream)
        log, number = make_logger("info"), stream.fileno()
    with (tmp_path / "other").open("w") as other:
        assert other.fileno() == number
        log.info("late")
    assert not (tmp_path / "other").read_text()


@pytest.mark.parametrize("redirection", ["2>/dev/full", "2>&-"])
def test_member_serves_and_stops_cleanly_without_its_log(tmp_path, redirection):
    member = server(tmp_path, "--storage=memory")
    member.command[:0] = ["sh", "-c", f'exec "$@" {redirection}', "sh"]
    with running(member), trimaran.connect_blocking(member.url) as client:
        client.put("k", b"v")
        if "full" in redirection:
            with urlopen(f"{member.url}/metrics", timeout=30) as response:
                assert re.search(rb"^trimaran_log_lines_dropped_total [1-9]", response.read(), re.MULTILINE)
        member.process.terminate()
        assert member.process.wait(30) == 0

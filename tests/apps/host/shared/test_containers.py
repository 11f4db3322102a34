"""A shared store opens where a server does: under another user ID, on unusual mounts, and as process 1."""

import errno
import os
import subprocess
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest

import trimaran
from tests.apps.host.shared.hosts import holding
from tests.plugins.tasks.backup.live import cli
from tests.servers import child_environment
from trimaran import open_node_blocking, open_store_blocking
from trimaran_host.shared import foreign_folder
from trimaran_host.shared.run_directory import RunDirectory

as_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files to another user")


@pytest.fixture(autouse=True)
def _in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def namespaces(*flags):
    prefix = ["env", "unshare", *flags]
    if subprocess.run([*prefix, "true"], capture_output=True, check=False).returncode:
        pytest.skip("this system does not allow namespaces")
    return prefix


@pytest.mark.long
@as_root
def test_store_and_its_backup_continue_under_another_user_id(tmp_path):
    other_user = namespaces("--map-user=2000", "--map-group=0")
    with open_store_blocking("data", backup_url="backup") as store:
        store.increment("runs")
    subprocess.run("chown -R 1000:0 data backup && chmod -R g+rwX data backup", shell=True, check=True)
    program = "with trimaran.open_store_blocking('data', backup_url='backup') as store: store.increment('runs')"
    with holding(program, tmp_path, other_user):
        assert Path("data/trimaran.run").stat().st_mode & 0o077 == 0
    cli("snapshot", "restore", "backup", "--if-needed", "--data-dir", "restored")
    with open_node_blocking(data_dir="restored") as node:
        assert node.get("runs").value == b"2"


@as_root
def test_foreign_folder_is_taken_over_only_once_nothing_in_it_is_locked(tmp_path):
    run = RunDirectory(tmp_path)
    run.create()
    (run.path / "trimaran.settings").write_text("the record")
    os.chown(run.path, 1000, 0)
    with run.try_lock(run.host_lock), pytest.raises(PermissionError):
        foreign_folder.take_over(run.path)
    assert not foreign_folder.has_one_owner(run.path)
    foreign_folder.take_over(run.path)
    assert (run.path.stat().st_uid, (run.path / "trimaran.settings").read_text()) == (0, "the record")
    assert os.listdir(tmp_path) == ["trimaran.run"]


def test_mount_with_one_owner_is_used_as_it_is(tmp_path, monkeypatch):
    run = RunDirectory(tmp_path)
    run.path.mkdir(0o777)
    before = run.path.stat()
    monkeypatch.setattr(os, "geteuid", lambda: before.st_uid + 1)
    monkeypatch.setattr(os, "chmod", Mock(side_effect=PermissionError(errno.EPERM, "fixed modes")))
    run.create()
    assert os.path.samestat(run.path.stat(), before)


@pytest.mark.long
def test_mount_without_sockets_is_named(tmp_path, monkeypatch):
    (tmp_path / "sitecustomize.py").write_text(
        "import socket\ndef bind(*_): raise OSError(5, 'Input/output error')\nsocket.socket.bind = bind"
    )
    monkeypatch.setenv("PYTHONPATH", f"{tmp_path}{os.pathsep}{os.environ['PYTHONPATH']}")
    with pytest.raises(trimaran.StorageError, match=r"needs a Unix socket.*Input/output error.*open_node_blocking"):
        open_store_blocking("data")


@pytest.mark.long
@pytest.mark.parametrize("file", ["/dev/stdout", "/dev/stderr", "link.log"])
def test_audit_log_on_the_hosts_own_output_is_refused(file):
    Path("link.log").symlink_to("/dev/stdout")
    with pytest.raises(trimaran.ConfigError, match="does not have the program's output"):
        open_store_blocking("data", audit_log=file)


@pytest.mark.long
def test_first_process_gets_its_audit_log_and_keeps_no_zombie():
    container = namespaces("-rpf", "--mount-proc", "--kill-child")
    program = """if True:
        import glob, time, trimaran
        for number in range(2):
            with trimaran.open_store_blocking("data", audit_log="/proc/1/fd/1", open_timeout_s=120) as store:
                store.put(f"orders/{number}", b"")
        while glob.glob("/proc/[0-9]*") != ["/proc/1"]:
            time.sleep(0.02)
    """
    command = [*container, sys.executable, "-c", program]
    assert "orders/1" in subprocess.check_output(command, env=child_environment(), text=True, timeout=200)

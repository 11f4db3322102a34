"""`trimaran cluster init` writes private files, and never overwrites one."""

import errno
import os
import socket
import subprocess
import tomllib

import pytest
from click.testing import CliRunner

from trimaran_cli import main
from trimaran_cli.deployment import commands


def cluster(*words):
    return CliRunner().invoke(main, ["cluster", *map(str, words)])


def init(folder, *flags):
    return cluster(
        "init", folder, "--hosts", "DB1.example.,[2001:db8::1], 192.0.2.1", "--backup-url", "/mnt/shared/prod", *flags
    )


def files(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def test_everything_is_private_and_no_key_is_in_two_files(tmp_path):
    umask = os.umask(0)
    try:
        assert init(tmp_path / "new").exit_code == 0
    finally:
        os.umask(umask)
    assert {path.stat().st_mode & 0o777 for path in tmp_path.rglob("*")} == {0o600, 0o700}
    keys = {path: data for path, data in files(tmp_path).items() if b"PRIVATE KEY" in data}
    assert len(set(keys.values())) == len(keys) == 9
    assert {path.name for path in keys if path.parent.parent.name == "hosts"} == {"server.key", "peer.key"}


@pytest.mark.parametrize(("name", "host"), [("m1", "db1.example"), ("m2", "[2001:db8::1]"), ("m3", "192.0.2.1")])
def test_folder_of_a_host_is_valid_on_its_own(tmp_path, monkeypatch, name, host):
    backup = tmp_path / 'a "b" \\ ü'
    assert f"trimaran cluster run {name}" in init(tmp_path / "new", "--backup-url", backup).output
    monkeypatch.chdir((tmp_path / "new/hosts" / name).rename(tmp_path / name))
    shown = CliRunner().invoke(main, ["config", "show", "--config-file", "member.toml"])
    assert shown.exit_code == 0, shown.output
    settings = tomllib.loads((tmp_path / name / "member.toml").read_text())
    assert (settings["members"][name]["client-urls"], settings["backup-url"]) == (f"https://{host}:2379", str(backup))


@pytest.mark.parametrize(
    "flag",
    [f"--hosts={each}" for each in ("", "a,,b", "a b", "../a", "a:1", "https://a", "::", "fe80::1%a", "1.2.3", "*.a")]
    + [f"--backup-url={each}" for each in ("", "s3://", "gs://a", "'s3://a'")],
)
def test_invalid_flag_writes_nothing(tmp_path, flag):
    assert init(tmp_path, flag).exit_code == 2
    assert not list(tmp_path.iterdir())


def test_port_in_use_writes_nothing(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        assert "free ports as --port" in cluster("init", tmp_path, "--port", taken.getsockname()[1]).output
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("is_concurrent", [False, True])
def test_second_init_changes_nothing(tmp_path, monkeypatch, is_concurrent):
    assert init(tmp_path).exit_code == 0
    before = files(tmp_path)
    if is_concurrent:  # both commands have found the directory empty
        monkeypatch.setattr(commands, "require_empty", lambda _: None)
    assert "nothing was written" in init(tmp_path).output
    assert files(tmp_path) == before


def test_interrupted_init_is_neither_run_nor_overwritten(tmp_path, monkeypatch):
    def sync(_fd):
        if (tmp_path / "hosts/m2").exists():
            raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr("trimaran.disk.fsync.fsync_file", sync)
    assert "No space left" in init(tmp_path).output
    before = files(tmp_path)
    assert "has not finished" in init(tmp_path).output
    assert "has not finished" in cluster("run", tmp_path).output
    assert files(tmp_path) == before


def test_run_without_local_members_names_the_next_step(tmp_path):
    assert "trimaran cluster init" in cluster("run", tmp_path).output
    init(tmp_path)
    assert "copy each folder" in cluster("run", tmp_path).output


@pytest.mark.parametrize("shell", ["sh", "bash"])
def test_profile_quotes_its_path(tmp_path, shell):
    folder = tmp_path / "it's $odd `here`"
    init(folder)
    script = '. "$1/client/env"; cd /; cat "$ETCDCTL_KEY"'
    key = subprocess.check_output([shell, "-euc", script, shell, folder.name], cwd=tmp_path)
    assert key == (folder / "client/root.key").read_bytes()


def test_git_ignores_the_keys(tmp_path):
    assert init(tmp_path / "new").exit_code == 0
    subprocess.run(["git", "init", "-q"], cwd=tmp_path, check=True)
    assert subprocess.check_output(["git", "status", "--porcelain"], cwd=tmp_path) == b""

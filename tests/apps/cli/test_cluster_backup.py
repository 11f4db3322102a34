"""Where `trimaran cluster init` puts the backup."""

from pathlib import Path

import pytest

from tests.apps.cli.composed import cli
from tests.servers import free_ports
from trimaran_settings.keywords import resolve


@pytest.fixture(autouse=True)
def _in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def init(*flags, code=0):
    return cli("cluster", "init", "prod", "--port", free_ports(6), *flags, code=code)


@pytest.mark.parametrize("flags", [("--hosts", "db1"), ("--no-backup", "--backup-url", "b")])
def test_missing_or_contradictory_choice_is_refused(flags):
    output = init(*flags, code=2)
    assert "--backup-url" in output
    assert "--no-backup" in output
    assert not list(Path().iterdir())


def test_cluster_may_have_no_backup():
    assert "but no backup" in init("--hosts", "db1", "--no-backup")
    assert "backup" not in resolve({"config_file": "prod/hosts/m1/member.toml"}).config.tasks


@pytest.mark.parametrize("url", [None, "shared", "prod/a/b"])
def test_local_backup_folder_is_created(url):
    init(*(["--backup-url", url] if url else []))
    assert Path(url or "prod/backup").is_dir()


def test_backup_folder_is_not_created_on_a_missing_disk():
    assert "mkdir -p" in init("--backup-url", "mnt/prod", code=1)
    assert not list(Path().iterdir())


def test_backup_folder_of_other_machines_is_left_to_their_user():
    assert f"mkdir {Path('shared').absolute()}" in init("--hosts", "db1", "--backup-url", "shared")
    assert not Path("shared").exists()

"""`~` is the home directory in every path."""

from pathlib import Path

import pytest
from click.testing import CliRunner

import trimaran
from trimaran.recipes import save_snapshot_blocking
from trimaran_cli import main
from trimaran_settings.build import complete
from trimaran_settings.keywords import resolve
from trimaran_settings.model import SETTINGS


@pytest.fixture
def home(tmp_path, monkeypatch):
    (tmp_path / "home").mkdir()
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path)
    return tmp_path / "home"


@pytest.mark.parametrize(
    "name", [name for name in SETTINGS if name.endswith(("_dir", "_file", "_log", "cert", "_key"))]
)
def test_setting_is_expanded(home, name):
    assert str(complete({name: "~/x"})[name]) == str(home / "x")


def test_only_plugin_options_that_are_paths_are_expanded(home):
    (home / "member.toml").write_text('[plugins.wrapper.own]\nkey-file = "~/key"\nprefix = "~/keys"')
    options = resolve({"config_file": "~/member.toml"}).config.plugin_options
    assert options["wrapper.own"] == {"key-file": str(home / "key"), "prefix": "~/keys"}


def test_node_client_and_commands_agree(home):
    paths = {"data_dir": "~/data", "log_outputs": "~/log", "listen_client_urls": "unix://~/s"}
    with trimaran.open_node_blocking(**paths), trimaran.connect_blocking("unix://~/s") as client:
        save_snapshot_blocking(client, "~/saved")
    result = CliRunner().invoke(main, ["snapshot", "restore", "~/saved", "--data-dir=~/restored"])
    assert result.exit_code == 0, result.output
    assert sorted(path.name for path in home.iterdir()) == ["data", "log", "restored", "saved"]
    assert not Path("~").exists()


def test_folder_named_tilde_does_not_change_the_meaning(home):
    Path("~/data").mkdir(parents=True)
    assert resolve({"data_dir": "~/data"}).config.data_dir == home / "data"


@pytest.mark.parametrize("opener", [trimaran.open_node_blocking, trimaran.open_store_blocking])
def test_dot_before_the_tilde_keeps_it_literal(home, opener):
    with trimaran.open_node_blocking(data_dir=Path.cwd() / "~" / "data") as node:
        node.put("k", b"v")
    with opener(data_dir="./~/data") as store:
        assert store.get("k").value == b"v"
    assert CliRunner().invoke(main, ["get", "k", "--endpoints", "./~/data"]).stdout == "k\nv\n"
    assert CliRunner().invoke(main, ["check", "./~/data"]).exit_code == 0
    for words in ("save ./~/saved --endpoints ./~/data", "status ./~/saved", "restore ./~/saved --data-dir ./~/new"):
        result = CliRunner().invoke(main, ["snapshot", *words.split()])
        assert result.exit_code == 0, result.output
    assert not list(home.iterdir())


def test_backup_inside_the_data_directory_is_refused(home):
    with pytest.raises(trimaran.ConfigError, match="inside the data directory"):
        resolve({"data_dir": "~/data", "backup_url": "~/data/backup"})

"""Commands that open a member's data find its storage backend and options in the member's configuration file."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from tests.servers import running, trimaran
from trimaran_cli import main

SETTINGS = """\
name = "one"
listen-metrics-urls = []
storage = "lmdb"
log-storage = "lmdb"
[plugins.storage.lmdb]
map_bytes = 1073741824
"""


def run(*words: object, **environment: str) -> Result:
    return CliRunner().invoke(main, [str(word) for word in words], env=environment)


def test_every_command_opens_the_configured_storage_backend(tmp_path: Path) -> None:
    file = tmp_path / "trimaran.toml"
    file.write_text(SETTINGS)
    with running(trimaran(tmp_path / "server", "--config-file", str(file))) as server:
        assert run("put", "k", "v", "--endpoints", server.url).exit_code == 0
        assert run("snapshot", "save", tmp_path / "saved", "--endpoints", server.url).exit_code == 0
        moved = run(
            *("migrate", "--endpoints", server.url, "--fence", "--data-dir", tmp_path / "moved", "--config-file", file)
        )
        assert moved.exit_code == 0, moved.output
    restored = run("snapshot", "restore", tmp_path / "saved", "--data-dir", tmp_path / "new", "--config-file", file)
    assert restored.exit_code == 0, restored.output
    for result in (moved, restored):
        assert "using the defaults of --name, not the values in the configuration file" in result.stderr
    for data in (tmp_path / "server" / "data", tmp_path / "moved", tmp_path / "new"):
        assert (data / "log-1.mdb").exists()
        checked = run("check", data, "--config-file", file)
        assert checked.exit_code == 0, checked.output
        assert "state: lmdb, log: lmdb" in checked.output
        defragmented = run("defrag", "--data-dir", data, "--config-file", file)
        assert defragmented.exit_code == 0, defragmented.output
        assert f"Finished defragmenting {data}" in defragmented.output
        assert run("check", data, TRIMARAN_CONFIG_FILE=str(file)).exit_code == 0
        assert run("check", data).exit_code == 1

    file.write_text(SETTINGS.replace("1073741824", '"much"'))
    wrong = run("check", tmp_path / "new", "--config-file", file)
    assert "map_bytes is 'much'; it must be a whole number" in wrong.output


@pytest.mark.parametrize(
    ("settings", "warnings"),
    [
        ('order = "postgresql"\norder-option = ["schema=other"]', ["--order, --order-option"]),
        ('name = "default"\norder = "raft"\nwal-dir = ""\ndata-dir = "overridden"', []),
    ],
)
def test_restore_warns_of_unused_settings_that_would_make_a_difference(tmp_path: Path, settings, warnings) -> None:
    file = tmp_path / "trimaran.toml"
    file.write_text(settings)
    result = run("snapshot", "restore", tmp_path / "missing", "--data-dir", tmp_path / "new", "--config-file", file)
    assert "does not exist" in result.stderr
    assert re.findall("using the defaults of (.*), not", result.stderr) == warnings


def test_restore_creates_a_data_directory_that_contains_its_wal_dir(tmp_path):
    with running(trimaran(tmp_path / "server")) as server:
        assert run("snapshot", "save", tmp_path / "saved", "--endpoints", server.url).exit_code == 0
    new = tmp_path / "parent/new"
    restored = run("snapshot", "restore", tmp_path / "saved", "--data-dir", new, "--wal-dir", new / "wal")
    assert (restored.exit_code, run("check", new).exit_code) == (0, 0), restored.output

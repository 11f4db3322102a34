"""`trimaran keygen` and `trimaran key show`."""

from __future__ import annotations

import socket
import stat
from pathlib import Path

import pytest
from click.testing import CliRunner

from trimaran.disk.datadir import open_data_dir
from trimaran_cli import main


def test_a_key_is_generated_and_shown(tmp_path: Path) -> None:
    path = tmp_path / "member.key"
    made = CliRunner().invoke(main, ["keygen", str(path)])
    assert made.exit_code == 0
    public = made.stdout.strip()
    assert len(bytes.fromhex(public)) == 32
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert f"nacl://{public}@{socket.gethostname()}:2380" in made.stderr
    assert path.read_text().strip().rpartition(":")[2] not in made.output
    shown = CliRunner().invoke(main, ["key", "show", str(path)])
    assert shown.stdout.splitlines() == [public, f"nacl://{public}@{socket.gethostname()}:2380"]


def test_a_key_is_never_overwritten(tmp_path: Path) -> None:
    path = tmp_path / "member.key"
    CliRunner().invoke(main, ["keygen", str(path)])
    before = path.read_bytes()
    again = CliRunner().invoke(main, ["keygen", str(path)])
    assert again.exit_code == 1
    assert "exists, and a key is never overwritten" in again.stderr
    assert path.read_bytes() == before


def test_the_key_is_written_to_serves_default_path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A data directory with only a key in it still counts as new."""
    monkeypatch.chdir(tmp_path)
    made = CliRunner().invoke(main, ["keygen"])
    assert (tmp_path / "default.trimaran" / "nacl.key").exists()
    assert CliRunner().invoke(main, ["key", "show"]).stdout.splitlines()[0] == made.stdout.strip()
    open_data_dir(tmp_path / "default.trimaran").close()


def test_a_transport_without_keys_is_reported_as_such() -> None:
    refused = CliRunner().invoke(main, ["keygen", "--transport", "tcp"])
    assert refused.exit_code == 1
    assert "transport tcp does not use keys" in refused.stderr
    assert (
        "no transport plugin is called 'none'"
        in CliRunner().invoke(main, ["key", "show", "--transport", "none"]).stderr
    )


def test_a_missing_key_names_the_command_that_generates_one(tmp_path: Path) -> None:
    shown = CliRunner().invoke(main, ["key", "show", str(tmp_path / "none")])
    assert shown.exit_code == 1
    assert f"trimaran keygen {tmp_path / 'none'}" in shown.stderr

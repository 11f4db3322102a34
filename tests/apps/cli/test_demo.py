"""`trimaran demo` runs a cluster that clients can use, and shows its state."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest
from click.testing import CliRunner

from tests.servers import free_ports
from trimaran_cli import main


def test_demo_elects_a_leader_and_shows_it() -> None:
    result = CliRunner().invoke(main, ["cluster", "demo", "--port", str(free_ports(6)), "--for", "5s"])
    assert result.exit_code == 0, result.output
    table = result.output[result.output.rindex("member") :]
    assert table.count("leader") == 1
    assert table.count("follower") == 2
    assert "ETCDCTL_ENDPOINTS=http://127.0.0.1:" in result.output


def test_port_in_use_is_reported() -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        port = taken.getsockname()[1]
        result = CliRunner().invoke(main, ["cluster", "demo", "--members", "1", "--port", str(port), "--for", "9s"])
    assert result.exit_code == 1
    assert f"127.0.0.1:{port}" in result.output


def test_stopping_the_leader_requires_durable_storage() -> None:
    result = CliRunner().invoke(main, ["cluster", "demo", "--stop-leader-every", "5s"])
    assert result.exit_code == 2
    assert "add --storage sqlite" in " ".join(result.output.split())


@pytest.mark.parametrize("command", [["cluster", "--help"], ["cluster", "demo", "--help"]])
def test_demo_has_help(command: list[str], tmp_path: Path) -> None:
    assert CliRunner().invoke(main, command).exit_code == 0

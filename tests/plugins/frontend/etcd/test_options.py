"""The nested tables of the etcd frontend's options."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.servers import running, trimaran
from trimaran import connect_blocking
from trimaran_etcd.options import EtcdOptions


def test_a_server_accepts_limits_in_exponent_notation(tmp_path: Path) -> None:
    """TOML reads 1e7 as a float, and compiled code requires an int."""
    config = tmp_path / "trimaran.toml"
    config.write_text("[plugins.frontend.etcd.limits]\nheld_soft_bytes = 1e7\nout_bytes_max = 1e6\n")
    with running(trimaran(tmp_path, f"--config-file={config}")) as server, connect_blocking(server.url) as client:
        client.put("key", b"value")
        assert client.get("key").value == b"value"


def test_values_in_nested_tables_get_their_declared_types() -> None:
    options = EtcdOptions(limits={"out_bytes_max": 1e6}, tracing={"enable": "false"})
    assert (type(options.limits.out_bytes_max), options.limits.out_bytes_max) == (int, 1_000_000)
    assert options.tracing.enable is False


@pytest.mark.parametrize(
    ("tables", "message"),
    [
        ({"limits": {"out_bytes_max": "many"}}, "limits.out_bytes_max is 'many'; it must be"),
        ({"common": {"typo": 1}}, "unknown option typo in common"),
    ],
)
def test_invalid_values_in_nested_tables_are_reported(tables: dict[str, object], message: str) -> None:
    with pytest.raises(ValueError, match=message):
        EtcdOptions(**tables)

"""`trimaran serve`: the sources of its settings, and its errors for invalid ones."""

from __future__ import annotations

import importlib
import subprocess
import sys
from pathlib import Path
from typing import Any

import click
import pytest
from click.testing import CliRunner, Result

from trimaran.runtime.base.config import DEFAULT_PEER_URL, NodeConfig
from trimaran_cli import main
from trimaran_settings.syntax import parse_duration, parse_retention

# Imported by name, because the package's attribute `serve` is the command, not the module.
serve_module = importlib.import_module("trimaran_cli.serve")


@pytest.fixture
def served(monkeypatch: pytest.MonkeyPatch) -> list[NodeConfig]:
    """The configurations of the nodes that would have been started."""
    configs: list[NodeConfig] = []

    def run(_function: Any, config: NodeConfig, *_others: Any) -> None:
        configs.append(config)

    monkeypatch.setattr(serve_module.trio, "run", run)
    return configs


def invoke(*arguments: str, **environment: str) -> Result:
    return CliRunner().invoke(main, list(arguments), env=dict(environment))


def test_defaults_match_etcd(served: list[NodeConfig]) -> None:
    assert invoke("serve").exit_code == 0
    assert served == [NodeConfig(listen_peer_urls=(DEFAULT_PEER_URL,))]


def test_flag_overrides_variable_and_variable_overrides_file(served: list[NodeConfig], tmp_path: Path) -> None:
    file = tmp_path / "trimaran.toml"
    file.write_text('name = "file"\nmax-txn-ops = 7\nheartbeat-interval = 50\n[plugins.storage.sqlite]\na = 1\n')
    result = invoke(
        "serve", "--config-file", str(file), "--name", "flag", TRIMARAN_NAME="env", TRIMARAN_MAX_TXN_OPS="8"
    )
    assert result.exit_code == 0, result.output
    (config,) = served
    assert (config.name, config.max_txn_ops, config.heartbeat_interval_s) == ("flag", 8, 0.05)
    assert config.data_dir == Path("flag.trimaran")
    assert config.plugin_options == {"storage.sqlite": {"a": 1}}


def test_url_flags_accept_several_urls(served: list[NodeConfig]) -> None:
    assert invoke("serve", "--listen-client-urls", "http://127.0.0.1:1,http://[::1]:1").exit_code == 0
    assert list(served[0].listen_client_urls) == ["http://127.0.0.1:1", "http://[::1]:1"]


@pytest.mark.parametrize(
    ("arguments", "told"),
    [
        (["--listen-client-urls", "localhost:2379"], "is not a valid URL"),
        (["--election-timeout", "100"], "less than five heartbeats"),
        (["--auto-compaction-retention", "soon"], "--auto-compaction-retention: 'soon' is not a valid duration"),
        (["--auto-compaction-mode", "revision", "--auto-compaction-retention", "1h"], "is not a number of revisions"),
        (["--watch-progress-notify-interval", "often"], "is not a valid duration"),
    ],
)
def test_invalid_setting_is_a_usage_error(served: list[NodeConfig], arguments: list[str], told: str) -> None:
    result = invoke("serve", *arguments)
    assert result.exit_code == 2
    assert told in " ".join(result.output.split())
    assert not served


def test_file_with_unknown_settings_is_rejected(served: list[NodeConfig], tmp_path: Path) -> None:
    file = tmp_path / "trimaran.toml"
    file.write_text('nmae = "x"\n')
    result = invoke("serve", "--config-file", str(file))
    assert result.exit_code == 2
    assert "nmae" in result.output
    file.write_text("name = ")
    assert "is not valid TOML" in " ".join(invoke("serve", "--config-file", str(file)).output.split())


def test_data_directory_that_cannot_be_used_is_an_error_without_a_traceback(tmp_path: Path) -> None:
    foreign = tmp_path / "data"
    foreign.mkdir()
    (foreign / "state.db").write_text("hello")
    result = invoke("serve", "--data-dir", str(foreign), "--listen-client-urls", "http://127.0.0.1:0")
    assert result.exit_code == 1
    assert [line[:7] for line in result.output.splitlines() if '"info"' not in line] == ["Error: "]
    assert str(foreign) in result.output
    assert [path.name for path in foreign.iterdir()] == ["state.db"]


def test_durations_use_go_syntax() -> None:
    assert parse_duration("1h30m") == 5400
    assert parse_duration("100ms") == pytest.approx(0.1)
    assert parse_duration("0") == 0
    for wrong in ("", "5", "1x", "m", "-1s"):
        with pytest.raises(ValueError, match="is not a valid duration"):
            parse_duration(wrong)
    assert parse_retention("2", revisions=False) == 7200
    assert parse_retention("1000", revisions=True) == 1000


def test_every_flag_has_help() -> None:
    result = invoke("serve", "--help")
    assert result.exit_code == 0
    for option in serve_module.serve.params:
        assert getattr(option, "help", ""), f"{option.name} has no help"


def test_plugins_lists_installed_plugins_with_summaries() -> None:
    result = invoke("plugins")
    assert result.exit_code == 0
    names = [line.split()[1] for line in result.output.splitlines()[1:]]
    assert {"memory", "sqlite", "segments", "etcd"} <= set(names)
    assert "cannot be used" not in result.output


def test_serving_imports_no_other_command() -> None:
    """Everything that `serve` imports stays in memory while the server runs."""
    code = "import sys, trimaran_cli.serve; print(sorted(name for name in sys.modules if name.startswith('trimaran_cli.')))"
    found = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    names = (
        "abbreviations",
        "catalog",
        "command_list",
        "fallbacks",
        "health_check",
        "memory",
        "plugin_flags",
        "process_one",
        "protections",
        "serve",
        "settings",
        "supervisor",
        "values",
        "wrapping",
    )
    assert found.stdout == f"{[f'trimaran_cli.{name}' for name in names]}\n"


def test_every_command_is_registered_under_its_own_name() -> None:
    listed = invoke("--help").output
    context = click.Context(main)
    helps = {item.value: item.help for item in main.shell_complete(context, "")}
    for name in main.list_commands(context):
        command = main.get_command(context, name)
        assert command is not None
        assert command.name == name
        assert f"\n  {name} " in listed
        assert helps[name] == command.get_short_help_str(1000)


def test_help_and_completion_load_no_command() -> None:
    """Loading them all takes a second."""
    code = "import sys, trimaran_cli; trimaran_cli.main(standalone_mode=False); print('trio' in sys.modules)"
    helped = subprocess.run([sys.executable, "-c", code, "--help"], capture_output=True, text=True, check=True)
    assert helped.stdout.endswith("\nFalse\n")
    assert [item.value for item in main.shell_complete(click.Context(main), "me")] == ["member"]


def test_restore_loads_neither_the_server_nor_the_client() -> None:
    unused = {"trimaran_server.lifecycle", "trimaran_client.client"}
    code = f"import sys, trimaran_cli.snapshot_restore; print(sorted({unused} & sys.modules.keys()))"
    found = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert found.stdout == "[]\n"


def test_server_does_not_load_rich_but_leaves_it_importable() -> None:
    code = "import sys, trimaran_cli.serve; print('rich' in sys.modules); import rich; print(rich.__name__)"
    found = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert found.stdout == "False\nrich\n"

"""A mistake in a plugin's options is reported by `config show` and at startup, never only at the plugin's first use."""

from __future__ import annotations

import re

import pytest
from click.testing import CliRunner

import trimaran
from trimaran.hooks.loader import KINDS, PluginError, Plugins, installed
from trimaran_cli import main
from trimaran_settings.keywords import resolve
from trimaran_settings.plugin_options import OPTION_KINDS
from trimaran_settings.selection import check_options

BUILT_IN = [
    f"{kind.name}.{point.name}"
    for kind in KINDS
    if kind.name in OPTION_KINDS
    for point in installed(kind)
    if point.dist.name == "trimaran"
]
#: The setting that selects a plugin, by its table or its kind. None: it is selected by default.
SELECTED_BY = {
    "auth.argon2": None,
    "auth.simple": None,
    "auth.certificate": "auth-callers",
    "auth.htpasswd": "auth-passwords",
    "authorizer.rbac": None,
    "storage.segments": "log-storage",
    "transport": None,
    "auth": "auth-token",
    "authorizer": "authorization",
    "observer": "observers",
    "wrapper": "wrappers",
}


def write(folder, text):
    path = folder / "t.toml"
    path.write_text(f"data-dir = '{folder / 'data'}'\nlisten-client-urls = 'http://127.0.0.1:0'\n{text}\n")
    return path


def refusal_of_config_show(path):
    result = CliRunner().invoke(main, ["config", "show", "--config-file", str(path)])
    assert result.exit_code != 0, result.output
    return " ".join(result.output.split())


@pytest.mark.parametrize("table", BUILT_IN)
def test_misspelled_option_of_any_selected_plugin_is_refused(tmp_path, table):
    kind, name = table.split(".")
    setting = SELECTED_BY.get(table, SELECTED_BY.get(kind, kind))
    path = write(tmp_path, (f"{setting} = '{name}'\n" if setting else "") + f"[plugins.{table}]\nmisspelt = 1")
    assert "misspelt" in refusal_of_config_show(path)
    with pytest.raises(PluginError, match="misspelt"):
        trimaran.open_node_blocking(config_file=path).close()


@pytest.mark.parametrize(
    ("text", "said"),
    [
        (
            "[plugins.storage.lmbd]\nx = 1",
            "storage.lmbd (x) have no effect: no such plugin is installed. Did you mean lmdb?",
        ),
        ("[plugins.order.postgresql]\ndsn = 'host=db'", "not selected by --order"),
        ("[plugins.storage.lmdb]\nmap_bytes = 1", "not selected by --storage"),
        ("[plugins.auth.jwt]\nttl = '1m'", "not selected by --auth-token"),
        ("pages = ''\n[plugins.pages.console]\nwrite = true", "not selected by --pages"),
        ("[plugins.auth.argon]\nmemlimit = 'moderate'", "Did you mean argon2?"),
        ("[plugins.transport.http]\nx = 1", "no such plugin is installed"),
        ("[plugins.auth.argon2]\nmemlimit = 'enormous'", "enormous"),
        ("[plugins.transport.nacl]\nkey_file = [1]", "key_file must be text"),
        ("auth-token = 'jwt,sign-method=HS256,priv-key=secret'\n[plugins.auth.simple]\nmisspelt = 1", "misspelt"),
    ],
)
def test_options_without_effect_fail_config_show_and_the_start(tmp_path, monkeypatch, text, said):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "secret").write_text("s" * 64)
    path = write(tmp_path, text)
    assert said in refusal_of_config_show(path)
    with pytest.raises((trimaran.ConfigError, PluginError), match=re.escape(said)):
        trimaran.open_node_blocking(config_file=path).close()
    assert not (tmp_path / "data").exists()


def test_valid_options_of_plugins_that_are_opened_late_are_accepted(tmp_path):
    path = write(tmp_path, "[plugins.auth.argon2]\nmemlimit = 'moderate'\n[plugins.transport.nacl]\nkey_file = 'k'")
    assert CliRunner().invoke(main, ["config", "show", "--config-file", str(path)]).exit_code == 0
    trimaran.open_node_blocking(config_file=path, storage="memory").close()


def test_health_socket_of_the_image_does_not_stop_another_frontend():
    tables = {"frontend.etcd": {"health_socket": "/run/health"}}
    config = resolve({"frontend": "other", "listen_client_urls": "http://127.0.0.1:0", "plugin_options": tables}).config
    assert len(check_options(config, Plugins()).unused) == 1

"""Certificate settings are refused if they would protect nothing. Otherwise each plain listener causes a warning."""

import re

import pytest
import structlog
import trustme
from click.testing import CliRunner
from structlog.testing import capture_logs

from tests.plugins.transport.certificates import write_pair
from tests.servers import free_port
from trimaran.client import open_node_blocking
from trimaran.hooks.loader import Plugins
from trimaran_cli import main
from trimaran_settings.keywords import resolve
from trimaran_settings.selection import check_options

CLIENT, PEER = "client URL http://127.0.0.1:1,", "peer URL http://127.0.0.1:2,"


@pytest.fixture
def pair(tmp_path):
    return write_pair(trustme.CA().issue_cert("127.0.0.1"), tmp_path / "member")


def run(command, flags, pair, folder):
    urls = "--listen-client-urls http://127.0.0.1:1 --listen-peer-urls http://127.0.0.1:2 "
    words = (urls + flags).format(cert=pair[0], key=pair[1]).split()
    return CliRunner().invoke(main, [*command.split(), "--data-dir", str(folder / "data"), *words])


@pytest.mark.parametrize("command", ["config show", "serve"])
@pytest.mark.parametrize(
    ("flags", "side"),
    [
        ("--cert-file {cert} --key-file {key}", "client"),
        ("--trusted-ca-file {cert} --client-cert-auth", "client"),
        ("--client-cert-allowed-cn ann", "client"),
        ("--auto-tls", "client"),
        ("--peer-cert-allowed-cn ann", "peer"),
        ("--peer-client-cert-auth --peer-trusted-ca-file {cert}", "peer"),
    ],
)
def test_certificate_settings_without_any_tls_listener_are_refused(command, flags, side, pair, tmp_path):
    result = run(command, flags, pair, tmp_path)
    assert result.exit_code == 2
    assert re.search(f"{flags.split()[0]}.* no {side} URL uses TLS", " ".join(result.output.split()))
    assert not (tmp_path / "data").exists()


def test_settings_of_a_listener_are_accepted_where_nothing_listens(pair):
    files = {"cert_file": pair[0], "key_file": pair[1], "trusted_ca_file": pair[0], "client_cert_auth": True}
    peer = {"peer_client_cert_auth": True, "peer_trusted_ca_file": pair[0]}
    tables = {"frontend.etcd": {"max_concurrent_streams": 5}, "pages.console": {"write": True}}
    open_node_blocking(storage="memory", plugin_options=tables, **files, **peer).close()
    shared_log = resolve({"order": "postgresql", "listen_peer_urls": "http://127.0.0.1:2", **peer})
    check_options(shared_log.config, Plugins())


@pytest.mark.parametrize(
    ("flags", "expected"),
    [
        ("", []),
        ("--peer-auto-tls", [f"--peer-auto-tls for the {PEER}"]),
        ("--peer-cert-file {cert} --peer-key-file {key} --peer-trusted-ca-file {cert}", [PEER]),
        ("--auto-tls --listen-metrics-urls https://127.0.0.1:3", [CLIENT]),
        ("--auto-tls --listen-client-urls https://127.0.0.1:3,http://127.0.0.1:1", [CLIENT]),
        ("--auto-tls --listen-client-urls https://127.0.0.1:3 --listen-client-http-urls http://127.0.0.1:1", [CLIENT]),
        ("--auto-tls --listen-client-urls https://127.0.0.1:3 --listen-metrics-urls http://127.0.0.1:1", []),
    ],
)
def test_config_show_reports_ignored_certificate_settings(flags, expected, pair, tmp_path):
    result = run("config show", flags, pair, tmp_path)
    assert result.exit_code == 0, result.output
    lines = [line for line in result.stderr.splitlines() if "does not use TLS" in line]
    assert len(lines) == len(expected)
    assert all(text in line for text, line in zip(expected, lines, strict=True)), lines


def test_embedded_member_logs_a_warning_for_each_listener(pair, tmp_path):
    client, peer = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
    files = dict(zip(("cert_file", "key_file", "peer_cert_file", "peer_key_file"), pair * 2, strict=True))
    urls = {"listen_client_urls": [client, "https://127.0.0.1:0"], "listen_peer_urls": peer}
    with (
        capture_logs() as events,
        open_node_blocking(data_dir=tmp_path / "d", log=structlog.get_logger(), **urls, **files),
    ):
        first, second = (event for event in events if event["event"] == "not followed")
    assert (first["log_level"], client in first["setting"], peer in second["setting"]) == ("warning", True, True)

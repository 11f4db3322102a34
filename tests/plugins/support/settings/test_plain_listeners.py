"""Certificate settings cause a warning for each listener that does not use TLS."""

import pytest
import structlog
import trustme
from click.testing import CliRunner
from structlog.testing import capture_logs

from tests.plugins.transport.certificates import write_pair
from tests.servers import free_port
from trimaran_cli import main
from trimaran_client import open_node_blocking

CLIENT, PEER = "client URL http://127.0.0.1:1,", "peer URL http://127.0.0.1:2,"


@pytest.fixture
def pair(tmp_path):
    return write_pair(trustme.CA().issue_cert("127.0.0.1"), tmp_path / "member")


@pytest.mark.parametrize(
    ("flags", "expected"),
    [
        ("", []),
        ("--cert-file {cert} --key-file {key}", [f"--cert-file, --key-file for the {CLIENT}"]),
        ("--client-cert-auth --trusted-ca-file {cert}", [f"--trusted-ca-file, --client-cert-auth for the {CLIENT}"]),
        ("--client-cert-allowed-cn ann", [f"--client-cert-allowed-cn for the {CLIENT}"]),
        ("--auto-tls --peer-auto-tls", [f"--auto-tls for the {CLIENT}", f"--peer-auto-tls for the {PEER}"]),
        ("--peer-cert-allowed-cn ann", [f"--peer-cert-allowed-cn for the {PEER}"]),
        ("--auto-tls --listen-client-urls https://127.0.0.1:3,http://127.0.0.1:1", [CLIENT]),
        ("--auto-tls --listen-client-urls https://127.0.0.1:3 --listen-client-http-urls http://127.0.0.1:1", [CLIENT]),
        ("--auto-tls --listen-client-urls https://127.0.0.1:3 --listen-metrics-urls http://127.0.0.1:1", []),
    ],
)
def test_config_show_reports_ignored_certificate_settings(flags, expected, pair, tmp_path):
    urls = "--listen-client-urls http://127.0.0.1:1 --listen-peer-urls http://127.0.0.1:2 "
    words = (urls + flags).format(cert=pair[0], key=pair[1]).split()
    result = CliRunner().invoke(main, ["config", "show", "--data-dir", str(tmp_path / "data"), *words])
    assert result.exit_code == 0, result.output
    lines = [line for line in result.stderr.splitlines() if "does not use TLS" in line]
    assert len(lines) == len(expected)
    assert all(text in line for text, line in zip(expected, lines, strict=True)), lines


def test_embedded_member_logs_a_warning_for_each_listener(pair, tmp_path):
    client, peer = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
    files = dict(zip(("cert_file", "key_file", "peer_cert_file", "peer_key_file"), pair * 2, strict=True))
    urls = {"listen_client_urls": client, "listen_peer_urls": peer}
    with (
        capture_logs() as events,
        open_node_blocking(data_dir=tmp_path / "d", log=structlog.get_logger(), **urls, **files),
    ):
        first, second = (event for event in events if event["event"] == "not followed")
    assert (first["log_level"], client in first["setting"], peer in second["setting"]) == ("warning", True, True)

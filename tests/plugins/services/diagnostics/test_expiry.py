"""A running member warns before its certificates expire."""

import pytest

from tests.apps.cli.composed import cli
from tests.apps.host.shared.hosts import until
from tests.servers import free_ports
from trimaran import open_node_blocking


@pytest.mark.long
@pytest.mark.cluster
def test_only_the_certificates_near_their_end_are_logged(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr("trimaran_cli.deployment.certificates.CERTIFICATE_DAYS", 0.1)
    monkeypatch.setattr("trimaran_diagnostics.expiry.CHECK_S", 0.1)
    cli("cluster", "init", tmp_path / "prod", "--no-backup", "--hosts", "127.0.0.1", "--port", free_ports(2))
    with open_node_blocking(config_file=tmp_path / "prod/hosts/m1/member.toml"):
        until(lambda: "certificate_expiring" in caplog.text)
    warnings = " ".join(each for each in caplog.messages if "certificate_expiring" in each)
    assert ("--cert-file" in warnings, "--peer-cert-file" in warnings, "ca-file" in warnings) == (True, True, False)

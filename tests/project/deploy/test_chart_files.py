"""The chart's rendered commands with a configuration file, a policy, a schema, an extra volume and a clients' CA."""

import subprocess
from functools import partial

import pytest
import trustme

from tests.project.deploy.release import Release
from tests.project.deploy.secured import run_with_tls, tls_secret, write_files

pytestmark = pytest.mark.long

CONFIG = """
authorization = "policy"
policy-file = "/etc/trimaran/config/policy.toml"
admission = "schema"
audit-log = "/var/log/trimaran/audit.log"

[plugins.admission.schema.prefixes]
"flags/" = "/etc/trimaran/config/flag.json"
"""
POLICY = """
[roles.everyone]
anonymous = true
authenticated = true
allow = [{ prefix = "flags/", access = "readwrite" }]
"""


def test_a_member_uses_the_mounted_files(tmp_path, capfd):
    server, clients = tls_secret(trustme.CA()), trustme.CA()
    write_files(tmp_path, tls_secret(clients) | {"ca.crt": server["ca.crt"]})
    values = {
        "replicas": 1,
        "config": CONFIG,
        "files": {"policy.toml": POLICY, "flag.json": '{"type": "boolean"}'},
        "extraVolumes": [{"name": "audit", "emptyDir": {}}],
        "extraVolumeMounts": [{"name": "audit", "mountPath": "/var/log/trimaran"}],
        "tls": {"client": {"secretName": "server", "requireClientCertificate": True, "caSecretName": "clients"}},
    }
    with Release(tmp_path, {"server": server, "clients": tls_secret(clients)}) as release:
        release.apply(values)
        client = partial(run_with_tls, tmp_path, release.address("trimaran-0", 2379))
        client("put", "flags/beta", "true")
        for key, reason in (("flags/beta", "rejected by schema"), ("other", "user name is empty")):
            with pytest.raises(subprocess.CalledProcessError):
                client("put", key, "1")
            assert reason in capfd.readouterr().err
        release.stop("trimaran-0")
    assert "flags/beta" in (tmp_path / "volumes/audit-trimaran-0/audit.log").read_text()

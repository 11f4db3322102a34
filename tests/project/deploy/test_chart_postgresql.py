"""The chart's rendered commands, run as processes over a real PostgreSQL server with a private CA."""

import os

import pytest
import trustme

from tests.plugins.order.server import Postgres, postgres_folder
from tests.project.deploy.helm import POSTGRESQL
from tests.project.deploy.release import Release
from tests.project.deploy.secured import tls_secret
from tests.project.deploy.writer import writing

pytestmark = pytest.mark.long


@pytest.fixture
def certificates():
    return tls_secret(trustme.CA())


@pytest.fixture
def postgres(certificates):
    with postgres_folder() as folder:
        server = Postgres(folder, "primary")
        server.create()
        # PostgreSQL requires a key file that only its own user can read.
        pem = folder / "server.pem"
        pem.write_text(certificates["tls.crt"] + certificates["tls.key"])
        pem.chmod(0o600)
        os.chown(pem, folder.stat().st_uid, -1)
        server.start(ssl="on", ssl_cert_file=str(pem), ssl_key_file=str(pem))
        yield server
        server.kill()


def test_install_upgrade_and_scaling_lose_no_write(tmp_path, postgres, certificates):
    database = {"secretName": "database", "schema": "charted", "caSecretName": "ca", "stateCache": True}
    values = POSTGRESQL | {"replicas": 2, "postgresql": database}
    with Release(tmp_path, {"database": {"dsn": postgres.dsn()}, "ca": certificates}) as release:
        release.apply(values)
        with writing(release) as writer:
            release.apply(values | {"extraArgs": ["--metrics=extensive"]})
            writer.check()
            release.apply(values | {"extraArgs": ["--metrics=extensive"], "replicas": 1})
            writer.check()
        assert postgres.sql("SELECT count(*) > 0 FROM charted.batches") == [(True,)]
        assert postgres.dsn() not in " ".join(release.running["trimaran-0"].command)
        assert list(tmp_path.rglob("state-cache/*/state.db"))

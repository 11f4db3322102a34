"""The chart's rendered commands with TLS, encryption and signed tokens, with backup and restore on a real S3 server."""

import json
import re
import urllib.request
from functools import partial

import pytest
import trustme

from tests.apps.cli.s3_server import BUCKET, environment, seaweedfs
from tests.project.deploy.helm import SECURED
from tests.project.deploy.release import Release
from tests.project.deploy.secured import enable_auth, run, run_with_tls, tls_secret, write_files

pytestmark = pytest.mark.long


@pytest.fixture
def s3(tmp_path_factory):
    server = seaweedfs(tmp_path_factory.mktemp("s3"))
    server.start()
    yield server
    server.kill()


def test_a_secured_cluster_is_backed_up_and_restored(tmp_path, s3):
    clients = trustme.CA()
    run("encryption", "add-key", tmp_path / "data.key")
    secrets = {
        "server-tls": tls_secret(clients),
        "backup-tls": tls_secret(clients),
        "peer-tls": tls_secret(trustme.CA()),
        "encryption": {"data.key": (tmp_path / "data.key").read_text()},
        "jwt": {"jwt.key": tls_secret(trustme.CA())["tls.key"]},
        "s3": environment(s3.url) | {"ETCDCTL_USER": "root:secret"},
    }
    write_files(tmp_path, tls_secret(clients))

    with Release(tmp_path, secrets) as release:

        def client(pod, *arguments):
            return run_with_tls(tmp_path, release.address(pod, 2379), *arguments)

        values = SECURED | {"jwt": {"secretName": "jwt", "signMethod": "ES256"}, "config": 'storage = "lmdb"'}
        release.apply(values | {"replicas": 1})
        client("trimaran-0", "put", "key", "a confidential value")
        enable_auth(partial(client, "trimaran-0"))

        release.run_job()
        with s3.client() as storage:
            (backup,) = storage.list_objects_v2(Bucket=BUCKET, Prefix="cluster/")["Contents"]
            assert b"confidential" not in storage.get_object(Bucket=BUCKET, Key=backup["Key"])["Body"].read()

        release.uninstall_and_delete_claims()
        release.apply(values | {"restore": {"url": values["backup"]["url"]}})
        assert release.pods == []
        release.run_job()
        # Two members join over TLS, with auth enabled.
        release.apply(values)
        assert "a confidential value" in client("trimaran-2", "get", "key", "--user", "root:secret")
        stored = [path for path in tmp_path.glob("volumes/data-*/**/*") if path.is_file()]
        assert len({path.parent for path in stored if path.match("state-*.mdb")}) == 3
    assert [path for path in stored if path.exists() and b"confidential" in path.read_bytes()] == []


def test_continuous_backup_with_auth_and_encryption_is_restored_to_a_revision(tmp_path, s3):
    run("encryption", "add-key", tmp_path / "data.key")
    secrets = {"encryption": {"data.key": (tmp_path / "data.key").read_text()}, "s3": environment(s3.url)}
    url = f"s3://{BUCKET}/archive/"
    values = {
        "encryption": {"secretName": "encryption"},
        "backup": {"continuous": {"url": url, "interval": "1s", "retention": "7d"}, "envSecretName": "s3"},
    }
    with Release(tmp_path, secrets) as release:

        def client(pod, *arguments):
            return run(*arguments, "--endpoints", release.address(pod, 2379))

        def put(value):
            response = client("trimaran-0", "put", "key", value, "--user", "root:secret", "-w", "json")
            return json.loads(response)["header"]["revision"]

        def archived():
            with urllib.request.urlopen(f"http://{release.address('trimaran-0', 2381)}/metrics") as response:
                found = re.search(r"^trimaran_backup_newest_revision (\S+)", response.read().decode(), re.MULTILINE)
            return float(found[1]) if found else 0

        release.apply(values | {"replicas": 1})
        release.wait_until("trimaran-0", archived)
        enable_auth(partial(client, "trimaran-0"))
        wanted, mistake = put("a confidential value"), put("a mistake")
        release.wait_until("trimaran-0", lambda: archived() >= mistake)
        release.uninstall_and_delete_claims()
        with s3.client() as storage:
            for each in storage.list_objects_v2(Bucket=BUCKET, Prefix="archive/")["Contents"]:
                assert b"confidential" not in storage.get_object(Bucket=BUCKET, Key=each["Key"])["Body"].read()

        release.apply(values | {"restore": {"url": url, "extraArgs": ["--adopt", f"--to-rev={wanted}"]}})
        release.run_job()
        release.apply(values)
        assert "a confidential value" in client("trimaran-2", "get", "key", "--user", "root:secret")

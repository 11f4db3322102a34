"""The chart's jobs get what a third party's storage backend needs."""

import pytest

from tests.project.deploy.helm import only, pod_template, render

pytestmark = pytest.mark.long

RESTORE = {"restore": {"url": "s3://bucket/prod/"}}
BACKUP = {"backup": {"enabled": True, "url": "s3://bucket/snapshots/"}}
PASSWORD = {"name": "DB_PASSWORD", "valueFrom": {"secretKeyRef": {"name": "db-login", "key": "password"}}}


def job(values):
    pod = pod_template(only(render(values), "Job", "CronJob"))["spec"]
    return pod, pod["containers"][0]


def test_restore_gets_the_storage_flags_in_every_spelling():
    given = ["--storage", "maria", "--log-level", "debug", "-log-storage=lmdb", "--storage-other=1", "--wal-dir=/wal"]
    given += ["--plugin-option", "storage.maria.database=$(POD_NAME)", "--wrappers=zip", "--auto-repair"]
    _, container = job(RESTORE | {"extraArgs": given})
    assert container["args"] == [
        *job(RESTORE)[1]["args"],
        "--storage=maria",
        "--log-storage=lmdb",
        "--wal-dir=/wal",
        "--plugin-option=storage.maria.database=$(POD_NAME)",
        "--wrappers=zip",
    ]


@pytest.mark.parametrize("values", [RESTORE, BACKUP], ids=["restore", "backup"])
def test_job_gets_the_variables_of_the_first_member(values):
    own_name = {"name": "MEMBER", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}
    _, container = job(values | {"extraEnv": [PASSWORD, own_name]})
    assert container["env"] == [
        {"name": "POD_NAME", "value": "trimaran-0"},
        PASSWORD,
        {"name": "MEMBER", "value": "trimaran-0"},
    ]


@pytest.mark.parametrize("values", [RESTORE, BACKUP], ids=["restore", "backup"])
def test_job_refers_to_the_resources_of_its_own_container(values):
    limit = {"resource": "limits.memory", "divisor": "1Mi"}
    variable = {"name": "MEMORY", "valueFrom": {"resourceFieldRef": limit | {"containerName": "trimaran"}}}
    assert job(values | {"extraEnv": [variable]})[1]["env"][1] == {
        "name": "MEMORY",
        "valueFrom": {"resourceFieldRef": limit},
    }


def test_variables_do_not_override_the_secret_of_the_backup():
    endpoint = {"name": "AWS_ENDPOINT_URL", "value": "https://s3.example"}
    values = {"extraEnv": [{"name": "AWS_ACCESS_KEY_ID", "value": "of-a-plugin"}, endpoint, PASSWORD]}
    assert job(values | {"backup": BACKUP["backup"] | {"envSecretName": "s3"}})[1]["env"][1:] == [PASSWORD]
    assert job(values | {"backup": BACKUP["backup"] | {"serviceAccountName": "s3"}})[1]["env"][1:] == [PASSWORD]
    assert job(values | RESTORE | {"backup": {"envSecretName": "s3"}})[1]["env"][1:] == [endpoint, PASSWORD]


def test_backup_mounts_the_files_that_variables_may_name_but_no_claim():
    pod, container = job(
        BACKUP
        | {
            "extraEnv": [{"name": "SSL_CERT_FILE", "value": "/certs/ca.crt"}],
            "extraVolumes": [
                {"name": "ca", "secret": {"secretName": "proxy"}},
                {"name": "audit", "persistentVolumeClaim": {"claimName": "audit"}},
            ],
            "extraVolumeMounts": [{"name": "ca", "mountPath": "/certs"}, {"name": "audit", "mountPath": "/audit"}],
        }
    )
    volumes = {each.pop("name"): each for each in pod["volumes"]}
    assert {each["mountPath"]: volumes[each["name"]] for each in container["volumeMounts"]} == {
        "/tmp": {"emptyDir": {}},
        "/certs": {"secret": {"secretName": "proxy"}},
    }

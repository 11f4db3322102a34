"""`trimaran snapshot` with s3:// URLs, against a real S3-compatible server."""

import json
import os
import pty
import signal
import socket
import subprocess
import sys
import threading
import uuid
from contextlib import contextmanager

import pytest
from click.testing import CliRunner

from tests.apps.cli.s3_server import BUCKET, faulty_proxy, serving_s3
from tests.build import python_path
from tests.servers import running, trimaran
from trimaran.client import open_node_blocking
from trimaran_cli import main
from trimaran_client import connect_blocking

pytestmark = pytest.mark.long

OLD = [f"snapshot-200{year}0101T000000.000000Z.db" for year in range(3)]
#: Ten such values are enough for a multipart upload.
VALUE = b"plaintext " * 100_000


@pytest.fixture(scope="module", autouse=True)
def s3(tmp_path_factory):
    with serving_s3(tmp_path_factory.mktemp("s3")) as server:
        yield server


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    with running(trimaran(tmp_path_factory.mktemp("member"))) as server:
        with connect_blocking(server.url) as client:
            for number in range(10):
                client.put(f"k{number}", VALUE)
        yield server


class Prefix:
    def __init__(self, client):
        self.client, self.key = client, f"{uuid.uuid4().hex}/"
        self.url = f"s3://{BUCKET}/{self.key}"

    def put(self, *names):
        for name in names:
            self.client.put_object(Bucket=BUCKET, Key=self.key + name, Body=b"old")

    def get(self, name):
        return self.client.get_object(Bucket=BUCKET, Key=self.key + name)["Body"].read()

    def names(self):
        listed = self.client.list_objects_v2(Bucket=BUCKET, Prefix=self.key).get("Contents", ())
        return sorted(item["Key"].removeprefix(self.key) for item in listed)


@pytest.fixture
def prefix(s3):
    with s3.client() as client:
        yield Prefix(client)


def cli(*words, exit_code=0, **variables):
    result = CliRunner().invoke(main, [str(word) for word in words], env=variables, catch_exceptions=False)
    assert result.exit_code == exit_code, result.output
    return result


def save(member, url, *flags, **keywords):
    return cli("snapshot", "save", url, "--endpoints", member.url, *flags, **keywords)


@contextmanager
def saving(member, url, tmp_path, *flags, stderr=subprocess.DEVNULL, **variables):
    command = [sys.executable, "-m", "trimaran", "snapshot", "save", url, "--endpoints", member.url, *flags]
    variables |= {"PYTHONPATH": python_path(), "TMPDIR": str(tmp_path)}
    with subprocess.Popen(command, env=os.environ | variables, stdout=subprocess.DEVNULL, stderr=stderr) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.mark.lowest
def test_newest_backup_is_restored_and_only_old_backups_are_pruned(member, prefix, tmp_path):
    unrelated = ["notes.txt", f"other/{OLD[0]}", "snapshot-manual.db"]
    prefix.put(*OLD, *unrelated)
    output = save(member, prefix.url, "--keep", 2).stdout
    (new,) = set(prefix.names()) - {*OLD, *unrelated}
    assert prefix.names() == sorted([OLD[2], new, *unrelated])
    assert f"saved {prefix.url}{new}" in output
    assert f"deleted {prefix.url}{OLD[0]}" in output
    assert json.loads(cli("snapshot", "status", prefix.url, "-w", "json").stdout)["revision"] == 11
    assert new in cli("snapshot", "restore", prefix.url, "--data-dir", tmp_path / "data").stderr
    with open_node_blocking(data_dir=tmp_path / "data") as node:
        assert node.get("k9").value == VALUE


def test_backup_from_the_future_is_reported_and_does_not_displace_others(member, prefix):
    prefix.put(*OLD, future := "snapshot-99990101T000000.000000Z.db")
    result = save(member, prefix.url, "--keep", 2)
    old, new, kept = prefix.names()
    assert (old, kept, f"saved {prefix.url}{new}" in result.stdout) == (OLD[2], future, True)
    assert f"{future} is dated in the future" in result.stderr
    refused = cli("snapshot", "status", prefix.url, exit_code=1).stderr
    assert f"{future} is dated in the future" in refused
    assert prefix.url + new in refused


@pytest.mark.lowest
def test_aws_region_overrides_aws_default_region(s3, member, prefix):
    regions = set()
    with faulty_proxy(s3, lambda *_: None, lambda headers: regions.add(headers["Authorization"].split("/")[2])) as url:
        save(member, prefix.url, AWS_ENDPOINT_URL=url, AWS_REGION="eu-south-2", AWS_DEFAULT_REGION="us-west-1")
    assert regions == {"eu-south-2"}


@pytest.mark.lowest
def test_named_object_is_replaced_on_a_server_that_cannot_copy(s3, member, prefix):
    prefix.put("latest.db")
    with faulty_proxy(s3, lambda *_: None, lambda headers: "x-amz-copy-source" in headers) as url:
        save(member, f"{prefix.url}latest.db", AWS_ENDPOINT_URL=url)
    assert prefix.names() == ["latest.db"]
    assert '"revision": 11' in cli("snapshot", "status", f"{prefix.url}latest.db", "-w", "json").stdout


def test_staged_object_is_deleted_if_the_target_cannot_be_written(s3, member, prefix):
    prefix.put("latest.db")
    with faulty_proxy(s3, lambda method, path: "drop" if "latest.db?" in path else None) as url:
        save(member, f"{prefix.url}latest.db", exit_code=1, AWS_ENDPOINT_URL=url)
    assert (prefix.names(), prefix.get("latest.db")) == (["latest.db"], b"old")


def test_staged_object_is_kept_if_it_is_the_only_verified_copy(s3, member, prefix):
    with faulty_proxy(s3, lambda method, path: "corrupt" if path.endswith("latest.db") else None) as url:
        result = save(member, f"{prefix.url}latest.db", exit_code=1, AWS_ENDPOINT_URL=url)
    _, staged = prefix.names()
    assert f"the verified snapshot remains at {prefix.url}{staged}" in result.stderr


def interrupt_save(s3, stop, is_held, *arguments):
    """Send the signal `stop` while a request that matches `is_held` is waiting. The save must fail."""
    waiting, signalled = threading.Event(), threading.Event()

    def hold(method, path):
        if is_held(method, path):
            waiting.set()
            signalled.wait(60)
            return "drop"
        return None

    with faulty_proxy(s3, hold) as url, saving(*arguments, AWS_ENDPOINT_URL=url) as process:
        assert waiting.wait(60)
        process.send_signal(stop)
        signalled.set()
        assert process.wait(60) != 0


def test_staged_object_is_kept_if_a_signal_interrupts_the_targets_verification(s3, member, prefix, tmp_path):
    def is_verifying(method, path):
        return method == "GET" and path.endswith("latest.db")

    interrupt_save(s3, signal.SIGTERM, is_verifying, member, f"{prefix.url}latest.db", tmp_path)
    assert [name.rpartition(".")[2] for name in prefix.names()] == ["db", "part"]


def test_silent_server_is_an_error(prefix, monkeypatch):
    monkeypatch.setattr("trimaran_support.s3._SILENCE_S", 0.05)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"http://127.0.0.1:{silent.getsockname()[1]}"
        assert "timeout" in cli("snapshot", "status", prefix.url, exit_code=1, AWS_ENDPOINT_URL=url).stderr


@pytest.mark.lowest
def test_encrypted_snapshot_replaces_a_named_object(member, prefix, tmp_path):
    cli("encryption", "add-key", tmp_path / "key")
    url, key = f"{prefix.url}a b?.db", ("--encryption-key-file", tmp_path / "key")
    prefix.put("a b?.db")
    save(member, url, *key)
    assert prefix.names() == ["a b?.db"]
    assert b"plaintext" not in prefix.get("a b?.db")
    assert f"{url} is encrypted" in cli("snapshot", "status", url, exit_code=1).stderr
    assert "revision 11" in cli("snapshot", "restore", url, "--data-dir", tmp_path / "data", "--plaintext", *key).stdout


FAULTS = {
    "cannot upload": lambda method, path: "drop" if "partNumber=2" in path else None,
    "cannot verify": lambda method, path: "drop" if method == "GET" else None,
    "differs from the snapshot": lambda method, path: "corrupt" if method == "GET" else None,
}


@pytest.mark.parametrize("message", FAULTS)
@pytest.mark.parametrize("named", [False, True])
def test_failed_upload_neither_replaces_nor_prunes(message, named, s3, member, prefix):
    prefix.put(*OLD)
    words = [prefix.url + OLD[0]] if named else [prefix.url, "--keep", 1]
    with faulty_proxy(s3, FAULTS[message]) as url:
        assert message in save(member, *words, exit_code=1, AWS_ENDPOINT_URL=url).stderr
    assert {name: prefix.get(name) for name in prefix.names()} == dict.fromkeys(OLD, b"old")


@pytest.mark.parametrize(
    ("stop", "during"), [(signal.SIGKILL, "partNumber="), (signal.SIGTERM, "partNumber="), (signal.SIGTERM, "GET ")]
)
def test_upload_interrupted_by_a_signal_leaves_the_backups_alone(stop, during, s3, member, prefix, tmp_path):
    prefix.put(*OLD)
    interrupt_save(
        s3, stop, lambda method, path: during in f"{method} {path}", member, prefix.url, tmp_path, "--keep", "1"
    )
    assert prefix.names() == OLD
    if stop == signal.SIGTERM:
        assert not list(tmp_path.iterdir())


def test_failed_pruning_is_an_error_but_keeps_the_new_backup(s3, member, prefix):
    prefix.put(OLD[0])
    with faulty_proxy(s3, lambda method, path: "drop" if method == "DELETE" else None) as url:
        result = save(member, prefix.url, "--keep", 1, exit_code=1, AWS_ENDPOINT_URL=url)
    assert "saved s3://" in result.stdout
    assert "cannot delete" in result.stderr
    assert len(prefix.names()) == 2


def test_progress_is_shown_at_a_terminal(member, prefix, tmp_path):
    ours, theirs = pty.openpty()
    shown = b""
    with open(ours, "rb", 0) as terminal, saving(member, prefix.url, tmp_path, stderr=theirs, TERM="xterm") as process:
        os.close(theirs)
        while b"verifying" not in shown and (chunk := terminal.read(4096)):
            shown += chunk
        assert process.wait(60) == 0
    assert b"uploading" in shown


@pytest.mark.parametrize("variable", ["AWS_SESSION_TOKEN", "AWS_ACCESS_KEY_ID"])
def test_credential_with_a_line_break_is_not_shown(variable, member, prefix):
    result = save(member, prefix.url, exit_code=1, **{variable: "hunter2\n"})
    assert "line break" in result.stderr
    assert "hunter2" not in result.output


def test_password_in_the_endpoint_is_not_shown(s3, member, prefix):
    with faulty_proxy(s3, lambda method, path: "drop") as url:
        result = save(member, prefix.url, exit_code=1, AWS_ENDPOINT_URL=url.replace("://", "://user:hunter2@"))
    assert url in result.stderr
    assert "hunter2" not in result.output


def test_mistakes_are_reported(member, prefix, tmp_path, monkeypatch):
    assert "has no backups" in cli("snapshot", "status", prefix.url, exit_code=1).stderr
    assert "end the URL with /" in cli("snapshot", "status", f"{prefix.url}x", exit_code=1).stderr
    assert "SignatureDoesNotMatch" in save(member, prefix.url, exit_code=1, AWS_SECRET_ACCESS_KEY="wrong").stderr
    assert "hunter2" not in save(member, "s3://user:hunter2@bucket/", exit_code=128).stderr
    for target in (f"{prefix.url}x", tmp_path / "file"):
        assert "--keep requires" in save(member, target, "--keep", 1, exit_code=128).stderr
    monkeypatch.setitem(sys.modules, "boto3", None)
    assert "install the extra s3" in save(member, prefix.url, exit_code=1).stderr
    assert prefix.names() == []

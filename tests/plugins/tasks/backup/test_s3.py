"""Continuous backup to a real S3 server."""

import os
import re
import uuid
from contextlib import closing

import pytest
import trio

from tests.apps.cli.s3_server import BUCKET, faulty_proxy, serving_s3
from tests.plugins.tasks.backup.live import (
    archived,
    archiving,
    cli,
    logged,
    metrics,
    newest_catalog,
    observed,
    overlooking_the_backup,
    restored,
    snapshots,
)
from tests.system.cluster.harness import wait_for
from trimaran import ConfigError, StorageError, StoreConflictError, open_store_blocking
from trimaran.client import open_node_blocking
from trimaran_backup import pacing, reviews
from trimaran_backup import s3 as s3_destination
from trimaran_backup.destination import listing
from trimaran_backup.errors import ArchiveError
from trimaran_backup.ranges import Target
from trimaran_backup.urls import open_destination
from trimaran_support.s3 import new_client

pytestmark = pytest.mark.long

PART_BYTES = 5 * 1024 * 1024


@pytest.fixture(scope="module", autouse=True)
def s3(tmp_path_factory):
    with (
        serving_s3(tmp_path_factory.mktemp("s3"), AWS_MAX_ATTEMPTS="1") as server,
        pytest.MonkeyPatch.context() as patch,
    ):
        patch.setattr(s3_destination, "PART_BYTES", PART_BYTES)
        yield server


@pytest.fixture
def url():
    return f"s3://{BUCKET}/{uuid.uuid4().hex}/my cluster"


def test_archive_with_a_multipart_snapshot_is_restored(tmp_path, url):
    with open_node_blocking(data_dir=tmp_path / "data") as node:
        for number in range(12):
            node.put(f"k{number}", os.urandom(1_000_000))
    with archiving(tmp_path / "data", url) as node:
        archived(url)
        node.put("k", b"v")
        early = observed(node)
        node.delete_prefix("")
        archived(url)
        late = observed(node)
    cli("backup", "status", url, "--verify")
    assert restored(url, tmp_path / "latest") == late
    assert restored(url + "/", tmp_path / "early", "--to-rev", early[0]) == early


@pytest.mark.parametrize("failing", ["-changes-", "/head", "-snapshot-"])
def test_failed_uploads_are_repeated_without_a_gap(s3, tmp_path, url, monkeypatch, caplog, failing):
    caplog.set_level("INFO", "trimaran")
    faults, folders = ["drop"] * 3, set()

    def fault(method, path):
        if method == "PUT" and not re.search("/(claim|closed)-", path):
            folders.add(path.rpartition("/")[0])
        return faults.pop() if faults and method == "PUT" and failing in path else None

    with faulty_proxy(s3, fault) as proxy:
        monkeypatch.setenv("AWS_ENDPOINT_URL", proxy)
        with archiving(tmp_path / "data", url) as node:
            wait_for("the faults", lambda: node.put("k", b"v") and not faults)
            assert len(archived(url).ranges) == 1
            wait_for("the log event", lambda: logged(caplog, "backup_resumed"))
            assert metrics(node)["failures_total"] == 3
            state = observed(node)
        assert restored(url, tmp_path / "restored") == state
    assert len(folders) == 1, "a failed upload may still arrive, and would leave a second history"


def test_retention_deletes_only_its_own_objects(s3, tmp_path, url):
    with archiving(tmp_path / "data", url, backup_retention="1s", backup_snapshot_interval="1s") as node:
        catalog = archived(url)
        with closing(catalog.folder.create("notes.txt")) as upload:
            upload.commit()
        wait_for("an expiry", lambda: node.put("k", b"v") and catalog.files[0] not in newest_catalog(url).files)
    assert "notes.txt" in listing(catalog.folder)


@pytest.mark.parametrize("calculation", ["when_supported", "when_required"])
def test_multipart_upload_declares_the_checksum_that_its_parts_have(url, monkeypatch, calculation):
    def note(request, **_):
        headers = {name.lower() for name in request.headers}
        sent.append(bool(headers & {"x-amz-checksum-algorithm", "x-amz-sdk-checksum-algorithm"}))

    def noting_client(silence_s, new_client=s3_destination.new_client):
        (client := new_client(silence_s)).meta.events.register("before-send.s3", note)
        return client

    sent, data = [], os.urandom(6 << 20)
    monkeypatch.setenv("AWS_REQUEST_CHECKSUM_CALCULATION", calculation)
    monkeypatch.setattr(s3_destination, "PART_BYTES", PART_BYTES)
    monkeypatch.setattr(s3_destination, "new_client", noting_client)
    with closing((folder := open_destination(url)).create("file")) as upload:
        upload.write(data)
        upload.write(b"")
        upload.commit()
    assert sent[:3] == [calculation == "when_supported"] * 3
    with closing(folder.open("file")) as download:
        assert download.read(len(data)) == data


def test_abandoned_upload_leaves_no_parts(s3, url):
    folder = open_destination(url)
    with s3.client() as client:
        with closing(folder.create("large")) as upload:
            for _ in range(2):
                upload.write(bytes(PART_BYTES))
            assert client.list_multipart_uploads(Bucket=BUCKET).get("Uploads")
        assert not client.list_multipart_uploads(Bucket=BUCKET).get("Uploads")
    assert listing(folder) == {}


def test_renewed_credentials_file_is_used_after_the_server_refuses_the_old_ones(tmp_path, url, monkeypatch):
    file, valid = tmp_path / "credentials", os.environ["AWS_ACCESS_KEY_ID"]
    text = f"[default]\naws_access_key_id = %s\naws_secret_access_key = {os.environ['AWS_SECRET_ACCESS_KEY']}\n"
    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    monkeypatch.delenv("AWS_SECRET_ACCESS_KEY")
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(file))
    file.write_text(text % "expired")
    folder = open_destination(url)
    with pytest.raises(ArchiveError, match="InvalidAccessKeyId"):
        listing(folder)
    file.write_text(text % valid)
    assert listing(folder) == {}


def test_snapshot_in_cold_storage_fails_the_status_but_is_restored_once_it_can_be_read(s3, tmp_path, url):
    """This server only records the class, so the object behaves as one that has been retrieved."""
    with archiving(tmp_path / "data", url) as node:
        catalog, state = archived(url), observed(node)
    with s3.client() as client:
        for file in catalog.snapshots:
            stored = {"Bucket": BUCKET, "Key": f"{catalog.folder}{file}".removeprefix(f"s3://{BUCKET}/")}
            client.put_object(**stored, Body=client.get_object(**stored)["Body"].read(), StorageClass="GLACIER")
    assert "storage class GLACIER" in cli("backup", "status", url, exit_code=1).stderr
    cli("backup", "status", url, "--verify")
    assert restored(url, tmp_path / "restored") == state


def test_worker_joins_a_script_only_in_the_directory_that_ran_last(tmp_path, url, monkeypatch):
    monkeypatch.setattr("trimaran_host.shared.restore_check.LIMIT_S", 200.0)
    worker = {"backup_url": url, "backup_restore": True}
    for name in ("old", "new"):
        with open_node_blocking(data_dir=tmp_path / name, **worker) as node:
            node.increment("runs")
    (tmp_path / "local").mkdir()
    with overlooking_the_backup():
        open_node_blocking(data_dir=tmp_path / "empty", backup_url=url).close()
    with open_store_blocking(tmp_path / "new", backup_url=url):
        for other in (url, f"s3://{BUCKET}/{uuid.uuid4()}/", tmp_path / "local"):
            open_store_blocking(tmp_path / "new", **worker | {"backup_url": other}).close()
    with pytest.raises(ConfigError, match="older copy"):
        open_store_blocking(tmp_path / "old", backup_url=url)
    with open_store_blocking(tmp_path / "empty", backup_url=url), pytest.raises(StoreConflictError, match="no effect"):
        open_store_blocking(tmp_path / "empty", **worker)


def test_empty_store_restores_itself_but_not_from_a_missing_bucket(tmp_path, url):
    for runs in (1, 2, 3):
        with open_node_blocking(data_dir=tmp_path / str(runs), backup_url=url, backup_restore=True) as node:
            assert node.increment("runs") == runs
    with pytest.raises(StorageError, match="cannot restore the backup"):
        open_node_blocking(data_dir=tmp_path / "new", backup_url="s3://missing/app/", backup_restore=True)


def files_of_the_latest_point(url):
    catalog = newest_catalog(url)
    return len(catalog.ranges[-1].plan(Target()).changes) if catalog and catalog.ranges else 0


@pytest.mark.parametrize("is_automatic", [True, False])
def test_many_files_make_a_snapshot_due_only_for_an_automatic_restore(tmp_path, url, monkeypatch, is_automatic):
    """No review is due by time, so the uploads have to ask for them."""

    async def review(self, position, real=reviews.Reviews._review):
        await real(self, position)
        return 1e9

    def write_more():
        node.increment("writes")
        return len(snapshots(newest_catalog(url))) > 2 or files_of_the_latest_point(url) > 30

    monkeypatch.setattr(pacing, "_FILES_MIN", 5)
    monkeypatch.setattr(reviews, "_REVIEW_FILES", 4)
    monkeypatch.setattr(reviews.Reviews, "_review", review)
    with archiving(tmp_path / "data", url, backup_restore=is_automatic, backup_interval="0.1s") as node:
        archived(url)
        wait_for("snapshots or files", write_more, 120)
        assert (len(snapshots(newest_catalog(url))) > 1) == is_automatic


def test_short_runs_on_one_volume_save_a_snapshot_after_many_files(tmp_path, url, monkeypatch):
    monkeypatch.setattr(pacing, "_FILES_MIN", 3)
    monkeypatch.setattr(reviews.Reviews, "repeat", staticmethod(trio.sleep_forever))
    for _ in range(6):
        with archiving(tmp_path / "data", url, backup_restore=True) as node:
            node.increment("runs")
    assert files_of_the_latest_point(url) < 3


def test_larger_state_waits_for_more_files():
    assert [pacing.files_per_snapshot(size) for size in (0, 6400 << 10, 1 << 30)] == [100, 100, 16384]


def test_dates_are_parsed_as_boto3_parses_them(s3):
    with s3.client() as plain, closing(new_client()) as ours:
        listed, headed = (
            [call(each) for each in (plain, ours)]
            for call in (
                lambda client: client.list_objects_v2(Bucket=BUCKET, Prefix="ready")["Contents"][0]["LastModified"],
                lambda client: client.head_object(Bucket=BUCKET, Key="ready")["LastModified"],
            )
        )
    assert (listed[0], headed[0]) == (listed[1], headed[1])

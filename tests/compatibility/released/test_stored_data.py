"""Data that a release stored opens intact: its data directories, snapshot files and backup archives."""

import json
import shutil
import subprocess
from pathlib import Path

import pytest

import trimaran
from tests.compatibility.released import ordered_store, owned_store, samples, shared_store
from tests.compatibility.released.released_build import (
    RELEASES,
    WITHOUT_ORDERED_SAMPLE,
    WITHOUT_OWNED_SAMPLE,
    WITHOUT_SHARED_SAMPLE,
)
from tests.plugins.client.host.shared.hosts import until
from tests.plugins.order.server import one_postgres
from tests.plugins.tasks.backup.live import archived, cli
from tests.servers import running
from trimaran.errors import PermissionDenied
from trimaran.recipes import BlockingWorkQueue, QueueEmpty

pytestmark = pytest.mark.long

#: The first release with each sample, if that is not 0.3.0. The upgrade drills run the earlier releases.
FIRST = {"sqlite-log": "43178cb", "wal-dir": "e6e00c6", "queue": "e6e00c6", "postgresql": "e6e00c6"}
WITH_SAMPLES = RELEASES[RELEASES.index("8697483") :]


def for_each_release(*names):
    pairs = [(each, name) for name in names for each in RELEASES[RELEASES.index(FIRST.get(name, WITH_SAMPLES[0])) :]]
    return pytest.mark.parametrize(("folder", "sample"), pairs, indirect=["folder"])


def unpack(release, sample, target):
    subprocess.run(
        ["tar", "-xzf", Path(__file__).with_name(f"{release}.tar.gz"), "-C", target, f"./{sample}"], check=True
    )
    return target / sample


@pytest.fixture(params=WITH_SAMPLES)
def folder(request, sample, tmp_path):
    return unpack(request.param, sample, tmp_path)


@pytest.fixture
def expected(folder):
    return json.loads((folder / "expected.json").read_text())


def key_flags(folder):
    return ["--encryption-key-file", folder / "data.key"] if (folder / "data.key").exists() else []


def assert_serves(server, contents):
    with samples.connect(server) as client:
        assert samples.contents(client) == contents
    with samples.connect(server, "alice") as client:
        assert client.get("app/large").value == samples.LARGE
        with pytest.raises(PermissionDenied):
            client.get("sessions/kept")


def assert_restores(source, folder, sample, contents, *flags):
    (folder / "data").rename(folder / "original")
    flags = [*flags, *samples.config_flags(folder, sample), *key_flags(folder)]
    cli("snapshot", "restore", source, "--data-dir", folder / "data", *flags)
    with running(samples.member(folder, sample)) as server:
        assert_serves(server, contents)


@for_each_release("queue")
def test_work_queue_keeps_its_retries_and_dead_letters(folder, sample, expected):
    with running(samples.member(folder, sample)) as server, samples.connect(server) as client:
        assert_serves(server, expected["last"])
        queue, attempts = BlockingWorkQueue(client, "work"), {}
        assert [letter.value for letter in queue.dead_letters()] == [b"dead"]
        for _ in range(queue.count()):
            with queue.take() as job:
                attempts[job.value] = job.attempt
        assert attempts == {b"retried": 2, b"new": 1}


@for_each_release("postgresql")
def test_database_opens_intact_with_and_without_its_state_cache(folder, sample, expected):
    with one_postgres() as postgres:
        samples.load_database(postgres, folder)
        server = samples.member(folder, sample, *samples.database_flags(postgres))
        with running(server), samples.connect(server) as client:
            assert_serves(server, expected["last"])
            assert "started_from_cache" in (folder / "server.log").read_text()
            client.put("app/new", b"value")
            written = samples.contents(client)
        shutil.rmtree(folder / "cache")
        with running(server):
            assert_serves(server, written)


@for_each_release(*sorted(samples.SAMPLES.keys() - {"queue", "postgresql"}))
def test_data_directory_opens_intact_and_keeps_new_writes(folder, sample, expected):
    check = ["check", folder / "data", *samples.config_flags(folder, sample)]
    cli(*check)
    server = samples.member(folder, sample)
    with running(server), samples.connect(server) as client:
        assert_serves(server, expected["last"])
        assert samples.identity(client) == expected["identity"]
        assert client.put("app/new", b"value").revision == expected["last"]["revision"] + 1
        written = samples.contents(client)
    with running(server):
        assert_serves(server, written)
    cli(*check)


@pytest.mark.parametrize("sample", samples.BACKED_UP)
def test_snapshot_restores_completely(folder, sample, expected):
    assert_restores(folder / "snapshot.db", folder, sample, expected["last"])


@pytest.mark.parametrize("sample", samples.BACKED_UP)
def test_archive_verifies_and_restores_its_latest_point(folder, sample, expected):
    cli("backup", "status", folder / "archive", "--verify", *key_flags(folder))
    assert_restores(folder / "archive", folder, sample, expected["last"])


@pytest.mark.parametrize(("sample", "flag"), [("plain", "--to"), ("encrypted", "--to-rev")])
def test_archive_restores_an_earlier_point(folder, sample, flag, expected):
    revision = expected["first"]["revision"]
    point = revision if flag == "--to-rev" else expected["last"]["history"][str(revision + 1)]["time"]
    assert_restores(folder / "archive", folder, sample, expected["first"], flag, point)


@pytest.mark.parametrize("sample", samples.BACKED_UP)
def test_upgraded_member_continues_the_archive_without_a_gap(folder, sample):
    archive = folder / "archive"
    with (
        running(samples.member(folder, sample, "--backup-url", str(archive), "--backup-interval", "1s")) as server,
        samples.connect(server) as client,
    ):
        client.put("app/new", b"value")
        written = samples.contents(client)
        archived(archive)
    for newer in sorted(archive.glob("*/*-snapshot-*"))[1:]:
        newer.unlink()
    assert_restores(archive, folder, sample, written)


@pytest.mark.parametrize("release", [*RELEASES[len(WITHOUT_SHARED_SAMPLE) :], "this build"])
def test_shared_store_keeps_its_expiring_keys_and_jobs(release, tmp_path):
    if release in RELEASES:
        unpack(release, shared_store.SAMPLE, tmp_path)
    else:
        shared_store.write(tmp_path / shared_store.SAMPLE)
    with trimaran.open_store_blocking(tmp_path / shared_store.SAMPLE) as store:
        until(lambda: store.get("expired") is None)
        for key, value in {"kept": b"v", "counted": b"7"}.items():
            kv = store.get(key)
            assert (kv.value, store.lease_time_to_live(kv.lease).granted_ttl_s) == (value, shared_store.FAR_S)
        assert store.periodic("report", shared_store.FAR_S).last_run().state == "succeeded"
        with (mail := store.work_queue("mail")).take() as job:
            assert job.value == b"due"
        with pytest.raises(QueueEmpty), mail.take(timeout_s=0):
            pass
        assert b"later" in [kv.value for kv in store.get_prefix("mail")]


@pytest.mark.parametrize("release", [*RELEASES[len(WITHOUT_OWNED_SAMPLE) :], "this build"])
def test_store_keeps_its_id_its_protections_and_its_claim(release, tmp_path, caplog):
    folder = tmp_path / owned_store.SAMPLE
    if release in RELEASES:
        unpack(release, owned_store.SAMPLE, tmp_path)
    else:
        owned_store.write(tmp_path / "elsewhere")
        shutil.copytree(tmp_path / "elsewhere", folder, ignore=shutil.ignore_patterns("trimaran.run"))
    recorded = (folder / "data/format").read_text()
    with trimaran.open_store_blocking(folder / "data"):
        until(lambda: "protection_omitted" in caplog.text and "backup_omitted" in caplog.text)
    assert ("\nid " in recorded, (folder / "data/format").read_text()) == (True, recorded)
    for starts, name in enumerate(("data", "next", "data"), 2):  # at its last start, it is behind the backup
        with owned_store.opened(folder, name) as store:
            assert store.increment("starts") == starts


@pytest.mark.parametrize("release", [*RELEASES[len(WITHOUT_ORDERED_SAMPLE) :], "this build"])
def test_state_of_an_ordered_backend_opens_intact(release, tmp_path):
    folder = tmp_path / ordered_store.SAMPLE
    if release in RELEASES:
        unpack(release, ordered_store.SAMPLE, tmp_path)
    else:
        ordered_store.write(folder)
    with ordered_store.opened(folder) as node:
        assert (node.get("k", revision=2).value, node.get("k").value) == (b"old", b"new")
        assert node.leases() == (node.get("k").lease,)
        assert node.auth.role_list() == (ordered_store.LONG_NAME,)

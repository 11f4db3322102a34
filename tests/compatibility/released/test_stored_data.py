"""Data that a release stored opens intact: its data directories, snapshot files and backup archives."""

import json
import re
import shutil
import time
from unittest.mock import ANY, Mock

import pytest

import trimaran
from tests.apps.host.shared.hosts import script, until
from tests.compatibility.released import (
    closed_database,
    closed_store,
    indexed_store,
    killed_cluster,
    limited_store,
    ordered_store,
    owned_store,
    samples,
    shared_store,
)
from tests.compatibility.released.recorded import (
    THIS_BUILD,
    releases_since,
    releases_with,
    unpack,
    written_by_each_release,
    written_sample,
)
from tests.plugins.order.server import one_postgres
from tests.plugins.tasks.backup.live import archived, cli
from tests.servers import running
from trimaran.errors import PermissionDenied
from trimaran.recipes import BlockingWorkQueue, QueueEmpty
from trimaran.state.version import VERSIONS
from trimaran_backup.tenure import read_tenure
from trimaran_settings.record import read_record
from trimaran_support.belongings import Origin, read_belongings

pytestmark = pytest.mark.long

WITH_ARCHIVE = releases_since("8697483")
WITH_CURRENT_CACHE = releases_since("43178cb")
SINCE_0_9 = releases_since("596134e")
AFTER_0_9 = [*SINCE_0_9[1:], THIS_BUILD]


def for_each_release(*names):
    pairs = [(release, name) for name in names for release in releases_with(name)]
    return pytest.mark.parametrize(("release", "sample"), pairs)


@pytest.fixture(params=WITH_ARCHIVE)
def release(request):
    return request.param


@pytest.fixture
def folder(release, sample, tmp_path):
    return unpack(release, sample, tmp_path)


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
def test_work_queue_keeps_its_retries_and_dead_letters(release, folder, sample, expected):
    with running(samples.member(folder, sample)) as server, samples.connect(server) as client:
        assert_serves(server, expected["last"])
        queue, attempts = BlockingWorkQueue(client, "work"), {}
        [letter] = queue.dead_letters()
        failure = (1, "ZeroDivisionError") if release in SINCE_0_9 else (None, None)
        assert (letter.value, letter.attempts, letter.error) == (b"dead", *failure)
        for _ in range(queue.count()):
            with queue.take() as job:
                attempts[job.value] = job.attempt
        assert attempts == {b"retried": 2, b"new": 1}


@for_each_release("postgresql")
def test_database_opens_intact_with_and_without_its_state_cache(release, folder, sample, expected):
    with one_postgres() as postgres:
        samples.load_database(postgres, folder)
        server = samples.member(folder, sample, *samples.database_flags(postgres))
        with running(server), samples.connect(server) as client:
            assert_serves(server, expected["last"])
            assert ("started_from_cache" in server.log_path.read_text()) == (release in WITH_CURRENT_CACHE)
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


@pytest.mark.cluster
@for_each_release(killed_cluster.SAMPLE)
def test_killed_cluster_opens_intact_at_the_current_version(folder, expected):
    members, last = killed_cluster.members(folder), expected["last"]
    with killed_cluster.running(members):
        for count, member in enumerate(members, 1):
            with samples.connect(member) as client:
                until(lambda client=client: client.get(killed_cluster.SHORT_LIVED) is None)
                until(lambda client=client: client.maintenance.status().storage_version == str(VERSIONS[-1]))
                assert client.get(killed_cluster.SHORT_LIVED, revision=last["revision"] + 1)
                assert samples.contents(client, last["revision"]) == last
                assert samples.identity(client) == expected["identity"]
                assert client.increment("opened") == count


@for_each_release(closed_store.SAMPLE)
def test_closed_store_opens_intact_and_counts_the_time_since_its_close(folder, expected):
    def read(source, days):
        """Open the store that many days after its close."""
        days_ahead = days + (expected["closed_at"] - time.time()) / 86400
        return script(folder, source, days_ahead=days_ahead, audit_log="audit.log")

    keys = "print(*[kv.key.decode() for kv in store.get_prefix('k/')])"
    history = "print(*[store.get('kept', revision=each).value.decode() for each in (2, 3)], *store.auth.user_list())"
    assert read(f"{keys}\n{history}", days=1) == ["k/expiring-week", "k/leased-week", "old", "new", "alice"]
    assert read(keys, days=8) == []


@for_each_release(closed_store.SAMPLE)
def test_command_never_opens_a_closed_store_without_its_audit_log(release, folder):
    data = folder / "data"
    if release == "2e27791":  # 0.5 recorded no settings for commands
        assert "start the store's program once" in cli("--endpoints", data, "get", "kept", exit_code=1).output
        # A later release has left its record, before the program went back to 0.5.
        trimaran.open_node_blocking(data_dir=folder / "later").close()
        shutil.copy(folder / "later/trimaran.settings", data)
        assert "start the store's program once" in cli("--endpoints", data, "get", "kept", exit_code=1).output
        trimaran.open_store_blocking(data, audit_log=str(folder / "audit.log")).close()
    else:  # the record names the file where it was then
        record = data / "trimaran.settings"
        record.write_text(re.sub(r'"[^"]*/audit\.log"', f'"{folder}/audit.log"', record.read_text()))
    cli("--endpoints", data, "put", "by/command", "v")
    assert "by/command" in (folder / "audit.log").read_text()


@for_each_release(*samples.BACKED_UP)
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


@pytest.mark.parametrize("sample", ["plain"])
def test_new_directory_restores_the_archive_and_continues_it(folder, expected):
    settings = {"backup_url": str(folder / "archive"), "backup_restore": True}
    for starts, name in enumerate(("first", "second"), 1):
        with trimaran.open_node_blocking(data_dir=folder / name, **settings) as node:
            assert node.get("app/large").value == samples.LARGE
            assert node.increment("starts") == starts


@pytest.mark.parametrize(("release", "sample"), [(release, "encrypted") for release in SINCE_0_9])
def test_automatic_restore_does_not_decrypt_the_archive(folder):
    settings = {"backup_url": str(folder / "archive"), "backup_key_file": str(folder / "data.key")}
    with pytest.raises(trimaran.StorageError, match="backup of an encrypted store"):
        trimaran.open_node_blocking(data_dir=folder / "new", backup_restore=True, **settings)


@pytest.mark.parametrize(("release", "sample"), [(release, "plain") for release in SINCE_0_9])
def test_store_remembers_the_url_of_its_archive(folder):
    assert read_tenure(folder / "data").url.endswith("/plain/archive/")


@written_by_each_release(shared_store)
def test_shared_store_keeps_its_expiring_keys_and_jobs(writer, release, tmp_path):
    with trimaran.open_store_blocking(written_sample(writer, release, tmp_path)) as store:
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


@written_by_each_release(owned_store)
def test_store_keeps_its_id_its_protections_and_its_claim(writer, release, tmp_path):
    folder = written_sample(writer, release, tmp_path)
    belongings = read_belongings(folder / "data")
    assert (belongings.origin, len(belongings.inodes)) == (Origin.ORIGINAL, int(release in AFTER_0_9))
    recorded = (folder / "data/format").read_text()
    with pytest.raises(trimaran.ConfigError, match="has had admission=limits, backup_url"):
        trimaran.open_store_blocking(folder / "data")
    assert ("\nid " in recorded, (folder / "data/format").read_text()) == (True, recorded)
    for starts, name in enumerate(("data", "next", "data"), 2):  # at its last start, it is behind the backup
        with owned_store.opened(folder, name) as store:
            assert store.increment("starts") == starts


@written_by_each_release(ordered_store)
def test_state_of_an_ordered_backend_opens_intact(writer, release, tmp_path):
    with ordered_store.opened(written_sample(writer, release, tmp_path)) as node:
        assert (node.get("k", revision=2).value, node.get("k").value) == (b"old", b"new")
        assert node.leases() == (node.get("k").lease,)
        assert node.auth.role_list() == (ordered_store.LONG_NAME,)


@for_each_release(indexed_store.SAMPLE)
def test_store_with_a_saved_index_opens_with_its_history(folder):
    log = Mock()
    with trimaran.open_node_blocking(data_dir=folder, log=log) as node:
        log.debug.assert_any_call("index_loaded", old_versions=ANY)
        revisions = range(2, 2 + len(indexed_store.VERSIONS))
        assert [node.get("k", revision=each).value for each in revisions] == indexed_store.VERSIONS
        assert node.get("deleted", revision=revisions.stop).value == b"v"
        assert node.get("deleted") is None


@written_by_each_release(limited_store)
def test_store_keeps_its_quota_and_its_history(writer, release, tmp_path):
    folder = written_sample(writer, release, tmp_path)
    with trimaran.open_node_blocking(data_dir=folder) as node:
        assert node.maintenance.status().db_size_quota_bytes == limited_store.LIMITS["quota_backend_bytes"]
    retention = read_record(folder).limits.retention
    assert retention == 3600 if release in AFTER_0_9 else retention >= 3600  # 0.9 did not record its length
    with trimaran.open_node_blocking(data_dir=folder, **limited_store.LIMITS) as node:
        assert node.get("k").value == b"v"


@for_each_release(closed_database.SAMPLE)
def test_closed_database_counts_the_time_since_its_close(folder, expected):
    with one_postgres() as postgres:
        samples.load_database(postgres, folder)
        closed_s = max(0, int(time.time() - expected["closed_at"]))
        with closed_database.opened(postgres.dsn()) as node:
            for key in ("expiring", "leased"):
                used_s = closed_database.TTL_S - node.lease_time_to_live(node.get(key).lease).ttl_s
                assert closed_s <= used_s < closed_s + 3600

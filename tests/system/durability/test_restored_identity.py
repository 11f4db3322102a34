"""The cluster ID of a restore follows from its whole state, and a failed restore does not become an empty member."""

import shutil
from contextlib import closing, nullcontext
from itertools import count

import pytest
import trio
from click.testing import CliRunner

from tests.plugins.tasks.backup.made import Made
from tests.system.durability.nodes import read_back, settings
from trimaran.api import messages as pb
from trimaran.disk.datadir import open_data_dir
from trimaran.hooks.loader import Plugins
from trimaran.hooks.storage import StorageForeignError
from trimaran.order import Entry, EntryKind
from trimaran.runtime.storage.identity import read_identity
from trimaran.runtime.storage.stores import open_directory
from trimaran.state.entry import Kind, encode_entry
from trimaran_backup.catalog import only_catalog
from trimaran_backup.directory import Directory
from trimaran_backup.recovery import Target, restore_archive
from trimaran_cli import main
from trimaran_tools import StateSource, restore_state
from trimaran_tools.catch_up import CatchUpDirectory, Change
from trimaran_tools.new_directory import NewDirectory


@pytest.fixture
def made(tmp_path):
    made = Made(tmp_path / "archive")
    made.rounds(3)
    return made


@pytest.fixture
def restored_id(made, tmp_path):
    numbers = count()

    def restore(index=None, bump=0, **changed):
        config = settings(tmp_path / f"data{next(numbers)}", **changed)
        catalog = only_catalog(Directory(made.path))
        return restore_archive(catalog, Target(log_index=index), config, None, bump).restored.cluster_id

    return restore


def test_every_part_of_the_state_changes_the_cluster_id(made, restored_id):
    ids = [restored_id(), restored_id(bump=1), restored_id(bump=2), restored_id(initial_cluster_token="other")]
    for kind, request in {
        Kind.PUT: pb.PutRequest(key=b"k"),
        Kind.LEASE_GRANT: pb.LeaseGrantRequest(ID=1, TTL=60),
        Kind.ROLE_ADD: pb.AuthRoleAddRequest(name="role"),
        Kind.USER_ADD: pb.AuthUserAddRequest(name="user", options=pb.UserAddOptions(no_password=True)),
        Kind.COMPACT: pb.CompactionRequest(revision=2),
        Kind.ALARM: pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=1, alarm="NOSPACE"),
    }.items():
        made.log(kind, request.SerializeToString())
        made.changes()
        ids.append(restored_id())
    assert len(set(ids)) == len(ids)


def test_the_cluster_id_does_not_depend_on_the_archived_snapshot(made, restored_id):
    made.grant(1)
    made.put(b"leased", 1)
    snapshots = [made.snapshot()]
    made.expire(1)
    # This snapshot still has the records that the compaction removes.
    data = encode_entry(Kind.COMPACT, 1, pb.CompactionRequest(revision=4).SerializeToString(), second=made.second)
    made.entries.append(Entry(1, len(made.entries) + 1, EntryKind.NORMAL, data))
    made.machine.apply(len(made.entries), 1, data)
    made.state.commit(made.machine.take_batch())
    assert made.machine.compacting
    snapshots.append(made.snapshot())
    made.changes()
    expected = restored_id()
    for snapshot in reversed(snapshots):
        snapshot.unlink()
        assert restored_id(len(made.entries)) == expected


def test_restored_leases_have_no_generation_from_the_old_log(made, tmp_path):
    """With one, the new cluster's leader could not expire them until its log was as long as the old one."""
    made.grant(1)
    config = settings(tmp_path / "restored")
    snapshot = made.state.snapshot()
    pairs = {bucket: list(snapshot.scan(bucket)) for bucket in snapshot.buckets()}
    assert [len(value) for _, value in pairs["leases"]] == [24]
    trio.run(restore_state, StateSource("made", lambda _: nullcontext(lambda: (pairs, snapshot.revisions()))), config)
    with closing(open_directory(config, Plugins())) as opened:
        assert [len(value) for _, value in opened.state.scan("leases")] == [16]


def test_the_cluster_id_does_not_depend_on_storage_or_encryption(restored_id, tmp_path):
    key_file = str(tmp_path / "data.key")
    assert CliRunner().invoke(main, ["encryption", "add-key", key_file]).exit_code == 0
    encrypted = restored_id(wrappers=("encrypted",), plugin_options={"wrapper.encrypted": {"key_file": key_file}})
    assert restored_id() == restored_id(storage="lmdb") == encrypted


def test_the_cluster_id_of_migrated_members_follows_from_their_final_state(tmp_path):
    def migrated(folder, value, leases):
        urls = dict.fromkeys(("listen_peer_urls", "initial_advertise_peer_urls"), ("http://127.0.0.1:1",))
        config = settings(tmp_path / folder, initial_cluster="default=http://127.0.0.1:1,b=http://127.0.0.1:2", **urls)
        trio.run(restore_state, StateSource("empty", lambda _: nullcontext(lambda: ({}, iter(())))), config)
        with closing(CatchUpDirectory(config, Plugins())) as directory:
            directory.append([Change(2, b"k", value, 2, 1), Change(3, b"k", b"latest", 2, 2)])
            directory.settle(leases, 0)
            directory.bind_identity()
        checked = CliRunner().invoke(main, ["check", str(config.data_dir)])
        assert checked.exit_code == 0, checked.output
        return read_identity(config.data_dir).cluster

    first = migrated("first", b"v", {1: (900, 800)})
    assert migrated("later", b"v", {1: (900, 700)}) == first
    assert migrated("history", b"w", {1: (900, 800)}) != first
    assert migrated("leases", b"v", {}) != first


@pytest.mark.parametrize("exists", [False, True])
def test_no_member_starts_after_a_failed_restore_until_one_succeeds(made, tmp_path, exists):
    data = tmp_path / "data"
    if exists:
        data.mkdir()
    command = ["snapshot", "restore", str(made.path), "--data-dir", str(data)]
    for _ in range(2):
        assert CliRunner().invoke(main, [*command, "--to-rev", "99"]).exit_code == 1
        with pytest.raises(StorageForeignError, match=r"has failed.*delete .*\.incomplete-restore"):
            read_back(settings(data))
    assert data.exists() == exists
    assert CliRunner().invoke(main, command).exit_code == 0
    assert list(read_back(settings(data))) == [b"k"]
    assert not list(tmp_path.rglob("*.incomplete-restore"))


@pytest.mark.parametrize("arguments", [["not-mounted"], [".", "--to", "10.26"]])
def test_missing_source_or_mistyped_time_counts_as_a_failed_restore(tmp_path, arguments):
    data = tmp_path / "data"
    assert CliRunner().invoke(main, ["snapshot", "restore", *arguments, "--data-dir", str(data)]).exit_code == 2
    with pytest.raises(StorageForeignError, match="has failed"):
        read_back(settings(data))


def test_database_option_without_its_order_is_refused(made, tmp_path):
    flags = ["--data-dir", str(tmp_path / "data"), "--order-option", "dsn=postgresql:///app"]
    refused = CliRunner().invoke(main, ["snapshot", "restore", str(made.path), *flags])
    assert (refused.exit_code, "dsn" in refused.output) == (1, True)
    assert not (tmp_path / "data").exists()


def test_a_crash_blocks_the_directory_but_an_error_that_a_program_handles_does_not(tmp_path):
    with NewDirectory(tmp_path / "handled" / "data", "migrate"):
        shutil.copytree(tmp_path / "handled", tmp_path / "crashed")
    open_data_dir(tmp_path / "handled" / "data").close()
    with pytest.raises(StorageForeignError, match="was interrupted"):
        open_data_dir(tmp_path / "crashed" / "data")

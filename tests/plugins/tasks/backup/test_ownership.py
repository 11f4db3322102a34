"""Stores that overlap on one archive: the owner, its standbys, and a displaced owner."""

import os
import shutil
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from unittest.mock import Mock

import pytest
import trio
import trio.testing

import trimaran
from tests import servers
from tests.apps.host.shared.hosts import hosts, replace_host, until
from tests.compatibility.released.released_build import previous_release
from tests.lib.client.embedded.programs import DEADLINE_S
from tests.plugins.tasks.backup.live import archived, cli, logged, newest_catalog, remove_claims
from tests.plugins.tasks.backup.overlapping import AUTO, cut_off, node, run, run_unrelated
from trimaran import StorageError, errors, open_node_blocking, open_store_blocking
from trimaran.api.messages import Member
from trimaran.node import WriteGate
from trimaran.runtime.storage.repair_files import member_info, write_peers
from trimaran_backup import keeper, ownership, reviews, standby, tenure
from trimaran_backup.about import read_about
from trimaran_backup.directory import Directory
from trimaran_backup.errors import ArchiveError
from trimaran_backup.files import read_head
from trimaran_backup.pacing import Budget
from trimaran_backup.returning import Currency, currency_of
from trimaran_backup.tenure import read_tenure
from trimaran_host.shared import restore_check
from trimaran_host.shared.decision import Facts
from trimaran_host.shared.plan import make_plan
from trimaran_support import swapping

pytestmark = pytest.mark.usefixtures("quick_archive")


def test_standby_changes_nothing_and_continues_in_place_when_the_owner_closes(tmp_path, caplog):
    with node("old") as old, ThreadPoolExecutor() as pool:
        old.put("k", b"v")
        archived("backup")
        with node("new") as new:
            assert (new.get("k").value, len(list(tmp_path.glob("backup/0*")))) == (b"v", 1)
            with pytest.raises(errors.DeadlineExceeded, match=r"owns the backup .*backup/001-.*For a copy"):
                new.using(timeout_s=0.2).put("never", b"")
            write = pool.submit(new.put, "waiting", b"")
            old.close()
            write.result(DEADLINE_S)
    assert len(logged(caplog, "backup_standby")) == 1
    with node("third") as third:
        assert [kv.name for kv in third.get_prefix("")] == ["k", "waiting"]


def test_no_key_expires_in_a_standby(tmp_path):
    with node("old") as old:
        revision = old.put("k", b"v", ttl_s=4).revision
        archived("backup")
        with node("new") as new:
            restored = new.get_prefix("").revision
            until(lambda: old.get("k") is None)
            assert new.get_prefix("").revision == restored >= revision
            assert (new.get("k") is None) == (restored > revision)


def test_node_with_outdated_data_keeps_refusing_until_its_next_start(caplog):
    with node("old") as old:
        archived("backup")
        with node("new") as new:
            old.increment("runs")
            old.close()
            with pytest.raises(errors.ApiError, match=r"writes are refused: .* has newer data"):
                new.put("k", b"")
    assert (run("new"), len(logged(caplog, "backup_set_aside"))) == (2, 1)


def test_owner_that_was_cut_off_is_displaced_and_keeps_its_writes_restorable(tmp_path, monkeypatch, caplog):
    with cut_off(monkeypatch) as connected:
        old = node("old", backup_interval="1h")
        lock = old.lock("jobs", ttl_s=2).__enter__()
        until(lambda: (found := newest_catalog("backup")) and found.is_complete and found.tip.revision > 1)
    monkeypatch.setattr(ownership, "SILENCE_S", 0.2)
    with old, node("new") as new:
        new.put("new", b"")
        old.put("overlap", b"")
        connected.set()
        until(lambda: logged(caplog, "backup_displaced"))
        with pytest.raises(errors.ApiError, match="another store has taken over"):
            old.put("refused", b"")
        until(lambda: lock.session.lost)
    with node("third") as third:
        assert [bool(third.get(key)) for key in ("new", "overlap")] == [True, False]
    assert "two stores ran at the same time" in caplog.text
    cli("snapshot", "restore", *tmp_path.glob("backup/001-*"), "--data-dir", "rescued")
    with open_node_blocking(data_dir="rescued") as rescued:
        assert rescued.get("overlap")


@pytest.mark.parametrize("more", [{}, {"storage": "lmdb"}, {"wal_dir": "wal"}])
@pytest.mark.parametrize("is_copy", [False, True])
def test_directory_that_is_behind_moves_its_data_aside(tmp_path, caplog, more, is_copy):
    run("blue", **more)
    (tmp_path / "blue/notes.txt").touch()
    if is_copy and "wal_dir" not in more:
        shutil.copytree("blue", "green")
    assert run("green", **more | ({"wal_dir": "other"} if "wal_dir" in more else {})) == 2
    assert run("blue", **more) == 3
    [aside] = tmp_path.glob("blue/set-aside/*")
    assert (str(aside) in caplog.text, (tmp_path / "blue/notes.txt").exists()) == (True, True)
    with open_node_blocking(data_dir=aside, storage=more.get("storage")) as earlier:
        assert earlier.get("runs").value == b"1"


def test_interrupted_swap_is_finished_by_any_start(tmp_path, monkeypatch):
    def fail_at_last(source, target, listed, move=swapping._move):
        for name in listed:
            if not left.pop():
                raise OSError("killed")
            move(source, target, [name])

    run("0")
    for moves in range(1, 12, 2):
        shutil.copytree("0", name := str(moves))
        cli("backup", "adopt", name)
        runs, left = run(f"other {moves}"), [False] + [True] * moves
        with monkeypatch.context() as patched:
            patched.setattr(swapping, "_move", fail_at_last)
            try:
                node(name).close()
            except StorageError:
                assert not left
        with node(name, backup_restore=False) as plain:
            assert plain.get("runs").value == b"%d" % runs


def test_owner_starts_while_its_archive_is_unreachable(monkeypatch):
    run("data")
    monkeypatch.setattr(Directory, "pages", Mock(side_effect=ArchiveError("unreachable")))
    assert run("data") == 2


def test_standby_of_a_full_archive_serves_reads_and_continues_once_it_can_claim(monkeypatch):
    def create_unless_full(folder, name, create=Directory.create):
        if not has_space.is_set():
            refused.append(name)
            raise ArchiveError("the bucket is full")
        return create(folder, name)

    run("old")
    has_space, refused = threading.Event(), []
    monkeypatch.setattr(Directory, "create", create_unless_full)
    with node("new") as new:
        until(lambda: len(refused) > 5)
        assert new.get("runs").value == b"1"
        with pytest.raises(errors.DeadlineExceeded, match="cannot take over the backup: the bucket is full"):
            new.using(timeout_s=0.2).put("runs", b"100")
        has_space.set()
        assert new.using(timeout_s=DEADLINE_S).increment("runs") == 2
    assert run("third") == 3


def test_unrelated_store_gets_its_own_folder_and_never_becomes_current(caplog):
    run("first")
    assert run_unrelated("job") == 1
    assert logged(caplog, "backup_not_current")
    with pytest.raises(StorageError, match="has another store's backup"):
        run("job")
    assert run("next") == 2
    assert "has writes of another store" in caplog.text


def test_source_of_a_restore_by_hand_is_not_called_another_store(caplog):
    run("first")
    cli("snapshot", "restore", "backup", "--data-dir", "second")
    assert (run("second"), run("third"), "from before a restore by hand" in caplog.text) == (2, 3, True)


@pytest.mark.long
def test_worker_does_not_join_a_script_that_has_started_empty_beside_the_backup():
    run("first"), run_unrelated("second")
    with open_store_blocking("first", backup_url="backup"):
        open_store_blocking("first", **AUTO).close()
    with open_store_blocking("second", backup_url="backup"):
        os.symlink("backup", "link")
        for url in ("backup", "link"):
            with pytest.raises(trimaran.StoreConflictError, match="has had no effect"):
                open_store_blocking("second", **AUTO | {"backup_url": url})
        os.mkdir("its-own")
        open_store_blocking("second", **AUTO | {"backup_url": "its-own"}).close()


@pytest.mark.long
def test_worker_does_not_join_a_script_in_an_outdated_directory():
    run("old"), run("new")
    with (
        open_store_blocking("old", backup_url="elsewhere"),
        pytest.raises(trimaran.StoreConflictError, match="is behind its backup"),
    ):
        open_store_blocking("old", **AUTO)
    assert run("third") == 3


@pytest.mark.long
def test_worker_does_not_join_an_empty_store_whose_host_has_not_reached_an_archive(tmp_path, monkeypatch):
    run("first")
    monkeypatch.setattr(restore_check, "LIMIT_S", 1.0)
    (tmp_path / "file/backup").mkdir(parents=True)
    node("second", backup_url="file/backup", backup_restore=False).close()
    (tmp_path / "second" / tenure.FILE).unlink()
    shutil.rmtree("file")
    (tmp_path / "file").touch()
    with open_store_blocking("second", backup_url=tmp_path / "file/backup"):
        with pytest.raises(trimaran.StoreConflictError, match="cannot be compared"):
            open_store_blocking("second", **AUTO)
        assert read_tenure(tmp_path / "second") is None


@pytest.mark.long
def test_worker_that_cannot_reach_the_archive_joins_only_a_store_that_has_owned_it(monkeypatch, caplog):
    run("first"), run_unrelated("second")
    monkeypatch.setattr(Directory, "pages", Mock(side_effect=ArchiveError("unreachable")))
    with open_store_blocking("first", backup_url="backup"), open_store_blocking("first", **AUTO) as worker:
        assert worker.increment("runs") == 2
    assert "cannot be compared" in caplog.text
    with (
        open_store_blocking("second", backup_url="backup"),
        pytest.raises(trimaran.StoreConflictError, match="unreachable"),
    ):
        open_store_blocking("second", **AUTO)


@pytest.mark.parametrize("is_missing", [False, True], ids=["unreachable", "missing"])
def test_worker_does_not_join_a_displaced_store_without_its_archive(tmp_path, monkeypatch, is_missing):
    run("old"), run("new")
    tenure.write_tenure(tmp_path / "old", read_tenure(tmp_path / "old")._replace(state=tenure.TenureState.DISPLACED))
    if is_missing:
        shutil.rmtree("backup")
    else:
        monkeypatch.setattr(Directory, "pages", Mock(side_effect=ArchiveError("unreachable")))
    plan = make_plan("old", AUTO)
    with pytest.raises(trimaran.StoreConflictError, match="is behind its backup"):
        trio.run(restore_check.require_current, plan, plan.terms, Facts())


def test_worker_warns_if_the_archive_that_the_store_has_owned_is_missing(caplog):
    run("data")
    shutil.rmtree("backup")
    plan = make_plan("data", AUTO)
    trio.run(restore_check.require_current, plan, plan.terms, Facts())
    assert "backup/ is empty or missing" in caplog.text


def test_folder_that_is_restored_by_hand_becomes_current(tmp_path):
    run("first"), run("second"), run_unrelated("job")
    with node("job", backup_restore=False) as job:
        job.put("runs", b"10")
    cli("snapshot", "restore", *tmp_path.glob("backup/003-*"), "--data-dir", "chosen", "--adopt")
    assert [run("chosen", backup_restore=False), run("next")] == [11, 12]


def test_latest_point_that_was_restored_by_hand_does_not_replace_later_writes():
    run("old")
    cli("snapshot", "restore", "backup", "--data-dir", "seeded")
    assert [run("old"), run("seeded")] == [2, 3]


@pytest.mark.parametrize("has_owner_written", [False, True])
def test_store_without_backup_restore_claims_only_if_it_has_all_of_the_owners_writes(tmp_path, has_owner_written):
    with node("old") as old:
        old.increment("runs")
        archived("backup")
        cli("snapshot", "restore", "backup", "--data-dir", "new", "--if-needed")
        with node("new", backup_restore=False) as new:
            new.increment("runs")
            until(lambda: list(tmp_path.glob("backup/aside-*")))
            if has_owner_written:
                old.put("k", b"")
            old.close()
    if has_owner_written:
        with pytest.raises(StorageError, match="ran beside the owner"):
            run("third")
    else:
        assert run("third") == 3


def test_store_starts_beside_a_first_owner_that_has_no_snapshot_yet(monkeypatch):
    monkeypatch.setattr(reviews.Reviews, "repeat", staticmethod(trio.sleep_forever))
    with node("old") as old:
        revision = old.put("k", b"").revision
        until(lambda: (found := newest_catalog("backup")) and found.tip and found.tip.revision == revision)
        with node("new") as new:
            assert new.get("k") is None
            old.close()
            with pytest.raises(errors.ApiError, match="has newer data"):
                new.put("other", b"")
    with node("new") as new:
        assert new.get("k")


def test_standby_does_not_take_a_vanished_archive_for_a_closed_owner(tmp_path):
    with node("old") as old:
        archived("backup")
        with node("new") as new:
            old.increment("runs")
            (tmp_path / "backup").rename(tmp_path / "gone")
            (tmp_path / "backup").mkdir()
            archived("backup")
            assert old.increment("runs") == 2
            with pytest.raises(errors.DeadlineExceeded):
                new.using(timeout_s=0.2).put("k", b"")


def test_standby_that_cannot_claim_does_not_write_beside_a_silent_owner(monkeypatch):
    def refuse_claims(folder, name, create=Directory.create):
        if name.startswith("claim-"):
            refused.append(name)
            raise ArchiveError("the bucket is full")
        return create(folder, name)

    with cut_off(monkeypatch) as connected:
        old = node("old", backup_interval="1h")
        until(lambda: (found := newest_catalog("backup")) and found.is_complete)
    refused = []
    monkeypatch.setattr(Directory, "create", refuse_claims)
    monkeypatch.setattr(ownership, "SILENCE_S", 0.2)
    with old, node("new") as new:
        until(lambda: len(refused) > 5)
        connected.set()
        with pytest.raises(errors.DeadlineExceeded, match="is a standby"):
            new.using(timeout_s=0.2).put("never", b"")
        assert old.increment("runs") == 1


def test_store_that_the_previous_release_left_unclaimed_keeps_its_writes_and_claims(tmp_path):
    run("old")
    cli("snapshot", "restore", "backup", "--data-dir", "new", "--if-needed")
    with open_node_blocking(data_dir="new") as new:
        new.increment("runs")
    tenure.write_tenure(tmp_path / "new", read_tenure(tmp_path / "new")._replace(state="unclaimed"))
    assert [run("new"), run("third")] == [3, 4]


def test_restore_of_an_earlier_point_outlasts_a_standby_that_has_given_up(monkeypatch):
    monkeypatch.setattr(standby, "LIMIT_S", 0.2)
    run("old")
    with node("old") as old:
        old.put("runs", b"10")
        archived("backup")
        cli("snapshot", "restore", "backup", "--to-rev", 2, "--data-dir", "earlier")
        with pytest.raises(errors.ApiError, match="it has been a standby"):
            run("earlier")
    assert run("earlier") == 2


def test_old_copy_of_a_killed_store_is_displaced_and_then_restored(tmp_path, monkeypatch, caplog):
    run("first")
    with node("site") as site:
        archived("backup")
        subprocess.run(["cp", "-r", "site", "copy"], check=True)  # closing its files here would release SQLite's locks
        site.increment("runs")
    next(tmp_path.glob("backup/closed-*")).unlink()
    with node("copy"):
        until(lambda: logged(caplog, "backup_displaced"))
        until(lambda: logged(caplog, "backup_new_history"))
        assert read_tenure(tmp_path / "copy").folder_id in logged(caplog, "backup_new_history")[-1]
    monkeypatch.setattr(ownership, "SILENCE_S", 0.2)
    assert run("copy") == 3


def test_store_that_returns_to_an_earlier_url_keeps_its_data():
    os.mkdir("a"), os.mkdir("b")
    assert [run("data", backup_url=url) for url in "aaabba"] + [run("next", backup_url="a")] == [*range(1, 8)]


def test_claim_that_is_withdrawn_displaces_nobody(tmp_path):
    run("data")
    owner = ownership.Ownership(
        Directory(tmp_path / "backup"), read_tenure(tmp_path / "data"), Mock(), Mock(), WriteGate()
    )
    owner.settle(0)
    for number in (7, 8, 8):
        assert owner.gate.is_open
        (note := tmp_path / f"backup/claim-{number}-01234567").touch()
        owner.settle(0)
        note.unlink()
    assert owner.gate.is_refusing


def test_claim_that_is_withdrawn_does_not_replace_a_starting_owner(tmp_path, monkeypatch):
    def withdraw_afterwards(self, look=ownership.Ownership.look):
        root = look(self)
        note.unlink(missing_ok=True)
        return root

    run("data")
    (note := tmp_path / "backup/claim-7-01234567").touch()
    monkeypatch.setattr(ownership.Ownership, "look", withdraw_afterwards)
    assert (run("data"), (tmp_path / "data/set-aside").exists()) == (2, False)


@pytest.fixture
def contender(tmp_path, monkeypatch):
    """A standby that has heard its owner, which has then died."""
    with node("old") as old:
        archived("backup")
        node("new").close()
        found = ownership.Ownership(
            Directory(tmp_path / "backup"), read_tenure(tmp_path / "new"), Mock(), Mock(), WriteGate()
        )
        found.contend(0)
        first = found.pulse
        until(lambda: found.contend(0) and found.pulse != first)
        monkeypatch.setattr(ownership.Ownership, "close", Mock())
        old.close()
    monkeypatch.setattr(ownership, "SILENCE_S", 1)
    found.contend(0)
    return found


def test_failed_look_does_not_displace_a_store_whose_owner_is_dead(contender, monkeypatch):
    with monkeypatch.context() as patched:
        patched.setattr(Directory, "pages", Mock(side_effect=ArchiveError("unreachable")))
        with pytest.raises(ArchiveError):
            contender.contend(1)
    contender.settle(2)
    contender.settle(3)
    assert (contender.gate.is_open, contender.is_current) == (True, True)


def test_folder_without_a_claim_is_taken_over_immediately(tmp_path):
    """Release 0.6 has left such archives."""
    with node("old"):
        archived("backup")
        node("new").close()
    remove_claims(tmp_path / "backup")
    new = ownership.Ownership(
        Directory(tmp_path / "backup"), read_tenure(tmp_path / "new"), Mock(), Mock(), WriteGate()
    )
    assert new.contend(0) is ownership.Verdict.CLAIMED


def test_store_that_leaves_its_folder_does_not_hear_itself(contender, tmp_path):
    assert contender.contend(1) is ownership.Verdict.CLAIMED
    own = contender.tenure.folder_id
    [old] = tmp_path.glob("backup/001-*")
    shutil.copytree(old, old.with_name(f"002{old.name[3:]}".replace(read_tenure(tmp_path / "old").folder_id, own)))
    contender.leave_folder(contender.look(), "01234567")
    contender.settle(2)
    contender.settle(3)
    assert (contender.gate.is_open, contender.is_current) == (True, True)


def test_store_that_leaves_its_folder_ends_its_heartbeat_there(tmp_path, monkeypatch):
    async def beat_between_two_looks(run):
        runs.append(run)
        await keeper.settle(run)
        run.heads.repeat(run.environment.new_beat())
        await keeper.settle(run)

    runs = []
    monkeypatch.setattr("trimaran_backup.changes.settle", beat_between_two_looks)
    with node("data") as store:
        archived("backup")
        runs[0].memory.abandoned.add(read_tenure(tmp_path / "data").folder_id)
        store.increment("runs")
        until(lambda: list(tmp_path.glob("backup/002-*")))
        assert store.increment("runs") == 2
        monkeypatch.setattr(ownership, "SILENCE_S", 0.0)  # its close waits for silence in the folder that it has left


def test_store_does_not_return_to_the_folder_that_it_has_left(tmp_path, monkeypatch):
    async def fail_after_leaving(run):
        runs.append(run)
        if len(runs) == 2:
            raise ArchiveError("unreachable")
        await keeper.settle(run)

    runs = []
    monkeypatch.setattr("trimaran_backup.changes.settle", fail_after_leaving)
    with node("data", backup_interval="1s") as store:
        archived("backup")
        runs[0].memory.abandoned.add(read_tenure(tmp_path / "data").folder_id)
        store.increment("runs")
        [folder] = until(lambda: list(tmp_path.glob("backup/002-*")))
        assert read_tenure(tmp_path / "data").folder_id in folder.name
        monkeypatch.setattr(ownership, "SILENCE_S", 0.0)  # its close waits for silence in the folder that it has left


@pytest.mark.parametrize("is_adopted", [False, True])
def test_claim_in_progress_does_not_count_for_the_next_folder(tmp_path, is_adopted):
    class Lock:
        """A claim completes just before its first user gets it."""

        def __enter__(self):
            owner._lock = threading.RLock()
            assert owner.reopen(root)

        def __exit__(self, *_):
            pass

    run("data")
    owner = ownership.Ownership(Directory.parse("backup"), read_tenure(tmp_path / "data"), Mock(), Mock())
    root, owner._lock = owner.look(), Lock()
    owner.adopt("0000000b") if is_adopted else owner.leave_folder(root, "0000000b")
    assert not owner.is_current


def test_store_without_backup_restore_looks_often_once_it_has_left_its_folder(monkeypatch):
    async def settle(run):
        looks.append(trio.current_time())

    async def leave_after_the_first_look():
        run = Mock(has_folder=trio.Event(), ownership=Mock(gate=None, may_claim=False))
        run.has_folder.set()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(keeper.watch, run)
            await trio.sleep(20)
            run.ownership.may_claim = True
            await trio.sleep(15)
            nursery.cancel_scope.cancel()

    looks = []
    monkeypatch.setattr(keeper, "settle", settle)
    monkeypatch.setattr(ownership, "HEARTBEAT_S", 8.0)
    trio.run(leave_after_the_first_look, clock=trio.testing.MockClock(autojump_threshold=0))
    assert looks == [0, 24, 32]


@pytest.mark.long
def test_forced_copy_of_the_owners_directory_is_behind_until_it_has_claimed_a_new_folder(tmp_path, monkeypatch):
    run("data")
    shutil.copytree("data", "copy")
    cli("backup", "adopt", "copy")
    run("data"), run("data")
    assert [currency_of(tmp_path / name, "backup") for name in ("data", "copy")] == [Currency.CURRENT, Currency.BEHIND]
    for note in tmp_path.glob("backup/closed-*"):
        note.unlink()  # so that the copy must wait before it claims
    with node("copy", backup_restore=False, force_new_cluster=True):
        until(lambda: list(tmp_path.glob("backup/002-*")))
        assert currency_of(tmp_path / "copy", "backup") is Currency.BEHIND
        monkeypatch.setattr(ownership, "SILENCE_S", 0.0)  # its close waits for silence in the folder that it has left


def test_member_of_a_cluster_needs_no_claim_of_its_own(tmp_path):
    run("old"), run("new")
    plan = make_plan("old", AUTO)
    with pytest.raises(trimaran.StoreConflictError):
        trio.run(restore_check.require_current, plan, plan.terms, Facts())
    write_peers(tmp_path / "old", [member_info(Member(ID=number)) for number in (1, 2)])
    trio.run(restore_check.require_current, plan, plan.terms, Facts())


def test_node_is_not_replaced_while_an_earlier_client_remains(monkeypatch):
    run("old"), run("new")
    with monkeypatch.context() as patched:
        patched.setattr("trimaran_host.starting.program.has_visitors", lambda _: True)
        with pytest.raises(errors.ApiError, match="another store has taken over"):
            run("old")
    assert run("old") == 3


def test_container_of_an_older_release_that_only_reads_leaves_the_owner_current(tmp_path):
    run("site")
    cli("snapshot", "restore", "backup", "--data-dir", "reader", "--if-needed")
    notes = {path: path.read_bytes() for path in tmp_path.glob("backup/c*")}
    node("reader", backup_restore=False).close()
    remove_claims(tmp_path / "backup")
    for path, content in notes.items():
        path.write_bytes(content)
    assert (run("site"), (tmp_path / "site/set-aside").exists()) == (2, False)


def test_owner_starts_although_its_claim_cannot_be_recorded(monkeypatch):
    run("data")
    monkeypatch.setattr(tenure, "replace_file", Mock(side_effect=OSError("the disk is full")))
    assert run("data") == 2


def test_last_upload_is_repeated(monkeypatch):
    def fail_twice(folder, name, create=Directory.create):
        if "-changes-" in name and failures:
            raise failures.pop()
        return create(folder, name)

    failures = [ArchiveError("unreachable")] * 2
    monkeypatch.setattr("trimaran_backup.pacing.LINGER_S", 1e9)
    with node("old", backup_interval="1h") as old:
        until(lambda: (found := newest_catalog("backup")) and found.is_complete)
        monkeypatch.setattr(Directory, "create", fail_twice)
        old.increment("runs")
    assert (failures, run("new")) == ([], 2)


def test_restore_by_hand_takes_the_current_folder_of_automatic_restores():
    run("first"), run("second"), run_unrelated("job")
    assert "has writes of another store" in cli("snapshot", "restore", "backup", "--data-dir", "staging").stderr
    with open_node_blocking(data_dir="staging") as staging:
        assert staging.get("runs").value == b"2"


def test_restarts_leave_one_claim(tmp_path):
    assert [run("data") for _ in range(3)] == [1, 2, 3]
    assert sorted(path.name[:8] for path in tmp_path.glob("backup/c*")) == ["claim-3-", "closed-3"]


def test_process_that_omits_the_retention_gets_that_of_the_folder():
    retentions = []
    for given in ("90d", None, "1d"):
        run("data", backup_retention=given)
        retentions.append(read_about(newest_catalog("backup").folder).retention_s / 86400)
    assert retentions == [90, 90, 1]


def test_heartbeat_and_a_write_do_not_wait_for_a_long_interval():
    with node("data", backup_interval="1h") as store:
        folder = until(lambda: (found := newest_catalog("backup")) and found.is_complete and found.folder)
        first = read_head(folder)
        until(lambda: read_head(folder) != first)
        revision = store.put("k", b"").revision
        until(lambda: read_head(folder).end.revision == revision)


def test_budget_allows_five_early_uploads_and_then_one_in_each_interval():
    budget, now, waits = Budget(10, 0), 0, []
    for _ in range(8):
        waits.append(budget.linger_s(now))
        budget.spend(now := now + waits[-1])
    assert [round(each, 1) for each in waits] == [0.5] * 5 + [8.0, 10.0, 10.0]
    assert budget.linger_s(now + 10) == 0.5


@pytest.mark.long
def test_client_that_leaves_causes_an_upload():
    with open_store_blocking("data", backup_interval="1h", **AUTO) as store:
        folder = until(lambda: (found := newest_catalog("backup")) and found.is_complete and found.folder)
        with open_store_blocking("data", backup_interval="1h", **AUTO):
            for _ in range(5):
                revision = store.put("k", b"").revision
                until(lambda revision=revision: read_head(folder).end.revision == revision)
            revision = store.put("k", b"beyond the budget").revision
        until(lambda: read_head(folder).end.revision == revision)


@pytest.mark.long
def test_host_swaps_in_the_owners_last_writes_and_its_clients_continue(tmp_path):
    with open_store_blocking("old", **AUTO) as old, ThreadPoolExecutor() as pool:
        old.put("k", b"1")
        archived("backup")
        with open_store_blocking("new", timeout_s=DEADLINE_S, **AUTO) as new, new.watch("k") as watch:
            read = new.get("k")
            with pytest.raises(errors.DeadlineExceeded, match="owns the backup"):
                new.using(timeout_s=0.5).put("never", b"")
            unchanged = [trimaran.Key("k").mod_revision == read.mod_revision]
            stale = pool.submit(new.txn, compare=unchanged, success=[trimaran.Put("k", b"stale")])
            replace_host(tmp_path / "old", signal.SIGTERM)
            old.put("k", b"2")
            assert not list(tmp_path.glob("backup/closed-*")), "a handover is no close"
            old.close()
            assert not stale.result()
            assert (watch.next(DEADLINE_S).kv.value, new.get("k").value, len(hosts(tmp_path / "new"))) == (
                b"2",
                b"2",
                2,
            )
    assert not list(tmp_path.glob("new/set-aside")) + list(tmp_path.glob("new/.unfinished*"))


@pytest.mark.long
@pytest.mark.parametrize("settings", [AUTO, {"backup_url": "backup"}], ids=["the same settings", "no backup_restore"])
def test_store_stays_displaced_under_a_new_host_while_a_client_remains(tmp_path, monkeypatch, settings):
    monkeypatch.setattr(ownership, "SILENCE_S", 0.2)
    with open_store_blocking("old", **AUTO) as old:
        old.increment("runs")
        archived("backup")
        with paused(hosts(tmp_path / "old")[-1]):
            assert run("new") == 2
        until(lambda: read_tenure(tmp_path / "old").state is tenure.TenureState.DISPLACED)
        with open_store_blocking("old", **settings) as other:
            other.maintenance.status()  # it connects in the background, and can hold no lock before that
            old.close()
            replace_host(tmp_path / "old")
            with pytest.raises(errors.ApiError, match="writes are refused"):
                other.put("k", b"")
    assert run("old") == 3


@contextmanager
def paused(pid):
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def test_server_exits_if_the_owner_has_written_more_and_its_next_start_has_that(tmp_path):
    server = servers.trimaran(tmp_path, "--backup-url", str(tmp_path / "backup"), "--backup-restore")
    with node("old") as old:
        archived("backup")
        with servers.running(server):
            old.increment("runs")
            old.close()
            assert server.process.wait(DEADLINE_S) == 1
    with servers.running(server), trimaran.connect_blocking(server.url) as client:
        assert client.increment("runs") == 2


@pytest.mark.long
@pytest.mark.parametrize("has_volume", [False, True])
def test_previous_release_is_continued_and_then_refuses_the_newer_archive(tmp_path, monkeypatch, has_volume):
    def run_older(name):
        program = f"import trimaran\nwith trimaran.open_node_blocking(data_dir={name!r}, **{AUTO}) as s: print(s.increment('runs'))"
        command = [*older, sys.executable, "-c", program]
        return subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=DEADLINE_S, check=False)

    monkeypatch.setattr(ownership, "SILENCE_S", 0.2)
    older = previous_release(tmp_path)
    disks = iter(["data"] * 9 if has_volume else map(str, range(9)))
    assert run_older(next(disks)).stdout == "1\n"
    assert run(second := next(disks)) == 2
    refused = run_older(next(disks))
    assert (refused.stdout, "3.7.7" in refused.stderr) == ("", True), refused.stderr
    assert [run(next(disks)), run(second), run("last")] == [3, 4, 5]

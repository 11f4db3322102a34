"""`trimaran migrate`: a running store is moved into a directory while clients write: completely or not at all.

Also checks how long writes stop. Covers trimaran_cli/migrate.py, its `migration` package and
trimaran_tools/catch_up.py.
"""

from __future__ import annotations

import re
import shlex
import threading
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import anyio
import pytest
import trio
from click.testing import CliRunner, Result

import trimaran as library
from tests.servers import Server, etcd, require_tool, running, trimaran
from tests.system.cluster.harness import cluster_of
from tests.system.durability.etcd_files import ROOT, fill, observe
from trimaran.hooks.loader import Plugins
from trimaran.mvcc.store import KeyValueHash
from trimaran.runtime.base.config import NodeConfig
from trimaran.state.leases import Lessor
from trimaran_cli import main
from trimaran_cli.migration.cutover import MigrationProgress
from trimaran_cli.migration.directory import migrate
from trimaran_cli.migration.fence import MigrationFailed
from trimaran_client import AlarmKind, BlockingClient, connect_blocking, errors
from trimaran_client.data.requests import Delete, Put
from trimaran_tools.catch_up import CatchUpDirectory, CatchUpError, Change
from trimaran_tools.new_directory import NewDirectory
from trimaran_tools.snapshot_file import RestoreError

pytestmark = pytest.mark.long

SOURCES: dict[str, Callable[[Path], Server]] = {"etcd": etcd, "trimaran": trimaran}


class Writers:
    """Threads that write data of every kind, until they are stopped or the store rejects writes."""

    def __init__(self, url: str, count: int = 2, **options: Any) -> None:
        self._url = url
        self._options = options
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=self._run, args=(n,), daemon=True) for n in range(count)]
        self.acknowledged: list[dict[str, bytes | None]] = [{} for _ in range(count)]
        self.refused = 0
        self.failed: list[Exception] = []

    def __enter__(self) -> Writers:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def stop(self) -> None:
        """Stop the threads; returns when no write is in flight."""
        self._stop.set()
        for thread in self._threads:
            thread.join(30)
            assert not thread.is_alive()

    def _run(self, number: int) -> None:
        try:
            with connect_blocking(self._url, **self._options) as client:
                while not self._stop.is_set():
                    self._write(client, number, Random(f"{number}/{len(self.acknowledged[number])}"))
        except errors.Corrupt:
            self.refused += 1
        except Exception as error:  # kept for the test to report, not lost in the thread
            self.failed.append(error)

    def _write(self, client: BlockingClient, number: int, chance: Random) -> None:
        held = self.acknowledged[number]
        names = [f"w{number}/{chance.randrange(300):03d}" for _ in range(chance.randrange(1, 6))]
        value = chance.randbytes(chance.choice((0, 10, 3000)))
        what = chance.random()
        if what < 0.5:
            client.put(names[0], value)
            held[names[0]] = value
        elif what < 0.65:
            client.delete(names[0])
            held[names[0]] = None
        elif what < 0.85:
            ops = [Put(name, value) if n % 2 else Delete(name) for n, name in enumerate(dict.fromkeys(names))]
            client.txn(success=ops)
            held.update((name, value if n % 2 else None) for n, name in enumerate(dict.fromkeys(names)))
        else:
            lease = client.lease_grant(600).id
            client.put(f"w{number}/leased", value, lease=lease)
            held[f"w{number}/leased"] = value
            if chance.random() < 0.7:
                held[f"w{number}/leased"] = None  # set before the response: the revocation may be applied without one
                client.lease_revoke(lease)


def run(*arguments: str | Path) -> Result:
    return CliRunner().invoke(main, ["migrate", *map(str, arguments)])


def hashes(url: str, revisions: list[int], **options: Any) -> dict[int, tuple[int, int]]:
    with connect_blocking(url, **options) as client:
        found = {revision: client.maintenance.hash_kv(revision) for revision in revisions}
    return {revision: (each.hash, each.compact_revision) for revision, each in found.items()}


def refill(client: BlockingClient) -> None:
    for n in range(50):
        client.put(f"old/{n}", b"v" * 100)


@pytest.mark.parametrize("kind", SOURCES)
def test_store_is_migrated_under_writes_with_all_its_revisions(kind: str, disk: Path) -> None:
    """No acknowledged write is missing, every revision has the same hash, and the source rejects writes."""
    user: dict[str, Any] = {"user": "root", "password": "secret"}
    with running(SOURCES[kind](disk / "source")) as source:
        fill(source.url)
        with Writers(source.url, **user) as writers:
            result = run("--endpoints", source.url, *ROOT, "--fence", "--data-dir", disk / "new" / "data")
        assert result.exit_code == 0, result.output
        assert writers.failed == []
        assert writers.refused == 2
        with connect_blocking(source.url, **user) as client:
            assert [alarm.kind for alarm in client.maintenance.alarms()] == [AlarmKind.CORRUPT]
        seen = observe(source.url)
        revision = seen["now"]["header"]["revision"]
        checked = sorted({21, 25, *Random(7).sample(range(21, revision), 12), revision})
        expected = hashes(source.url, checked, **user)
    told = re.search(r"revision (\d+), (\d+) keys, (\d+) leases; (\d+) revisions after", result.output)
    assert told, result.output
    assert int(told[1]) == revision
    assert int(told[4]) > 0, "nothing was written during the migration, so this proves little"
    assert re.search(r"writes stopped for \d+\.\d\d s", result.output)
    assert CliRunner().invoke(main, ["check", str(disk / "new" / "data")]).exit_code == 0
    with running(trimaran(disk / "new")) as server:
        assert observe(server.url) == seen
        assert hashes(server.url, checked, **user) == expected
        with connect_blocking(server.url, **user) as client:
            for held in writers.acknowledged:
                for name, value in held.items():
                    found = client.get(name)
                    assert (found and found.value) == value or name.endswith("/leased"), name
            client.put("written", b"after")
    assert [path.name for path in (disk / "new").iterdir() if path.name.startswith(".")] == []


def test_stop_command_stops_writes_and_the_source_stays_writable(disk: Path) -> None:
    """--stop-command: the source is not fenced; everything written until the command ends is moved."""
    with running(etcd(disk / "source")) as source:
        with connect_blocking(source.url) as client:
            refill(client)
        last = f"ETCDCTL_API=3 {require_tool('etcdctl')} --endpoints {source.url} put last word"
        result = run("--endpoints", source.url, "--data-dir", disk / "new" / "data", "--stop-command", last)
        assert result.exit_code == 0, result.output
        with connect_blocking(source.url) as client:
            assert client.maintenance.alarms() == ()
            client.put("k", b"still writable")
    with library.open_node_blocking(data_dir=disk / "new" / "data") as moved:
        held = moved.get("last")
        assert held is not None
        assert held.value == b"word"
        assert moved.get("k") is None


def test_existing_directory_is_filled_and_not_replaced(disk: Path) -> None:
    """The mount point of a new volume cannot be replaced."""
    (disk / "volume").mkdir()
    before = (disk / "volume").stat().st_ino
    with running(trimaran(disk / "source")) as source:
        with connect_blocking(source.url) as client:
            refill(client)
        result = run("--endpoints", source.url, "--data-dir", disk / "volume", "--fence")
    assert result.exit_code == 0, result.output
    assert (disk / "volume").stat().st_ino == before
    assert [path.name for path in (disk / "volume").iterdir() if path.name.startswith(".")] == []
    assert CliRunner().invoke(main, ["check", str(disk / "volume")]).exit_code == 0


def test_migrated_store_continues_an_audit_log_after_the_printed_step(disk: Path) -> None:
    (audit_log := disk / "audit.log").write_text("a record of the source\n")
    with running(trimaran(disk / "source")) as source:
        result = run("--endpoints", source.url, "--data-dir", disk / "new data", "--fence")
    step = re.search("next run: trimaran (.*)", result.stderr)
    assert step, result.output
    with pytest.raises(library.ConfigError, match="is a restore"):
        library.open_node_blocking(data_dir=disk / "new data", audit_log=audit_log)
    assert CliRunner().invoke(main, shlex.split(step[1])).exit_code == 0
    with library.open_node_blocking(data_dir=disk / "new data", audit_log=audit_log) as moved:
        moved.put("after/the/move", b"")
    assert "after/the/move" in audit_log.read_text()


def test_quiet_source_is_migrated_without_a_prompt(disk: Path) -> None:
    with running(etcd(disk / "source")) as source, Writers(source.url) as writers:
        ending = threading.Timer(1.0, writers.stop)
        ending.start()
        result = run("--endpoints", source.url, "--data-dir", disk / "new", "--quiet", "500ms")
        assert result.exit_code == 0, result.output
        assert writers.failed == []
    with library.open_node_blocking(data_dir=disk / "new") as moved:
        for held in writers.acknowledged:
            for name, value in held.items():
                found = moved.get(name)
                assert (found and found.value) == value or name.endswith("/leased"), name


def nothing_moved(disk: Path) -> bool:
    return sorted(path.name for path in disk.iterdir()) == ["source"]


def test_failing_stop_command_aborts_the_migration(disk: Path) -> None:
    with running(etcd(disk / "source")) as source:
        result = run("--endpoints", source.url, "--data-dir", disk / "new", "--stop-command", "exit 7")
    assert result.exit_code == 1
    assert "exited with code 7" in result.output
    assert nothing_moved(disk)


def test_continuing_writes_abort_the_migration(disk: Path) -> None:
    with running(etcd(disk / "source")) as source, Writers(source.url, 3) as writers:
        result = run("--endpoints", source.url, "--data-dir", disk / "new", "--stop-command", "true")
        assert result.exit_code == 1, result.output
        assert "still receives writes" in result.output
        assert writers.failed == []
    assert nothing_moved(disk)


@pytest.mark.parametrize(
    ("flags", "said"),
    [
        ((), "without a terminal"),
        (("--fence", "--dest-endpoints", "http://127.0.0.1:2"), "choose one destination"),
        (("--fence", "--quiet", "1s"), "choose one"),
        (("--fence", "more"), "takes no arguments"),
        (("--fence", "--initial-cluster", "other=http://127.0.0.1:1"), "default"),
    ],
)
def test_invalid_flags_are_reported(flags: tuple[str, ...], said: str, disk: Path) -> None:
    result = run("--endpoints", "http://127.0.0.1:1", "--data-dir", disk / "new", *flags)
    assert result.exit_code == 128, result.output
    assert said in result.output
    assert list(disk.iterdir()) == []


def test_unreachable_source_is_an_error(disk: Path) -> None:
    result = run("--endpoints", "http://127.0.0.1:1", "--data-dir", disk / "new", "--fence", "--command-timeout", "2s")
    assert result.exit_code == 1
    assert result.output.startswith("Error: ")
    assert list(disk.iterdir()) == []


# -- into a running cluster


def test_store_is_copied_into_a_running_cluster_under_writes(disk: Path) -> None:
    with (
        running(etcd(disk / "source")) as source,
        running(trimaran(disk / "there")) as there,
        connect_blocking(source.url) as old,
        connect_blocking(there.url) as new,
    ):
        refill(old)
        with Writers(source.url) as writers:
            result = run("--endpoints", source.url, "--dest-endpoints", there.url, "--fence")
        assert result.exit_code == 0, result.output
        assert writers.failed == []
        assert writers.refused == 2
        kept = [(kv.key, kv.value) for kv in new.get_prefix("")]
        assert kept == [(kv.key, kv.value) for kv in old.get_prefix("")]
        leased = sum(kv.lease != 0 for kv in old.get_prefix(""))
        assert f"copied: {len(kept)} keys" in result.output
        assert (f"{leased} keys had a lease at the source" in result.output) is bool(leased)
        again = run("--endpoints", source.url, "--dest-endpoints", there.url, "--fence")
        assert again.exit_code == 1
        assert "already has keys" in again.output


def test_foreign_write_to_the_destination_is_detected(source: Server, disk: Path) -> None:
    with running(trimaran(disk / "there")) as there:
        put = f"ETCDCTL_API=3 {require_tool('etcdctl')} --endpoints {there.url} put old/7x stray"
        result = run("--endpoints", source.url, "--dest-endpoints", there.url, "--stop-command", put)
        assert result.exit_code == 1
        assert "where the destination has b'old/7x'" in result.output
    with connect_blocking(source.url) as client:
        assert client.maintenance.alarms() == ()


# -- failures on the way: no directory is left, and the source accepts writes


@pytest.fixture
def source(disk: Path) -> Iterator[Server]:
    with running(trimaran(disk / "source")) as server:
        with connect_blocking(server.url) as client:
            refill(client)
        yield server


def untouched(source: Server, disk: Path) -> None:
    assert nothing_moved(disk)
    with connect_blocking(source.url) as client:
        assert client.maintenance.alarms() == ()
        client.put("k", b"v")


def moving(source: Server, disk: Path, name: str = "new", **options: Any) -> None:
    async def go() -> None:
        async with library.connect(source.url) as client:
            await migrate(client, data_dir=disk / name, **options)

    trio.run(go)


def test_non_empty_directory_is_rejected_first(source: Server, disk: Path) -> None:
    (disk / "new").mkdir()
    (disk / "new" / "file").touch()
    with pytest.raises(RestoreError, match="is not empty"):
        moving(source, disk)
    (disk / "new" / "file").unlink()
    (disk / "new").rmdir()
    untouched(source, disk)


def test_hash_mismatch_aborts_the_migration(source: Server, disk: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(CatchUpDirectory, "settle", lambda *_: KeyValueHash(1, -1, 2))
    with pytest.raises(MigrationFailed, match="the source's hash is"):
        moving(source, disk)
    untouched(source, disk)


def test_failed_final_rename_aborts_the_migration(source: Server, disk: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    put_in_place = NewDirectory.put_in_place

    def fail(new: NewDirectory, made: Path) -> None:
        if new.target == disk / "new":
            raise OSError(5, "Input/output error")
        put_in_place(new, made)  # the restore inside the migration

    monkeypatch.setattr(NewDirectory, "put_in_place", fail)
    with pytest.raises(OSError, match="Input/output error"):
        moving(source, disk)
    untouched(source, disk)


def test_fence_is_removed_through_another_member_if_its_own_is_down(disk: Path) -> None:
    """The member that gave the snapshot and the hash dies during the fence: two of three can still remove the fence."""
    (disk / "source").mkdir()
    with cluster_of(3) as cluster:
        cluster.wait_leader()
        victim, *others = sorted(cluster.members)
        urls = [f"http://{cluster.members[name].address}" for name in (victim, *others)]

        async def go() -> None:
            async with library.connect(urls) as client:
                await client.put("k", b"v")
                progress = Killing("verify", partial(cluster.kill, victim))
                with pytest.raises(errors.ApiError):
                    await migrate(client, data_dir=disk / "new", endpoint=urls[0], progress=progress)
                assert await client.maintenance.alarms() == ()
                await client.put("k", b"w")

        trio.run(go)
        assert nothing_moved(disk)


class Killing(MigrationProgress):
    """Calls a function when a stage begins."""

    def __init__(self, stage: str, work: Callable[[], None]) -> None:
        super().__init__()
        self._at, self._work = stage, work

    def __setattr__(self, name: str, value: Any) -> None:
        super().__setattr__(name, value)
        if name == "stage" and value == getattr(self, "_at", None):
            self._work()


def test_user_changes_abort_the_migration(source: Server, disk: Path) -> None:
    async def change() -> None:
        async with library.connect(source.url) as client:
            await client.auth.user_add("ann", "secret")

    with pytest.raises(MigrationFailed, match="users, roles or permissions"):
        moving(source, disk, stop_writes=change)
    untouched(source, disk)


def test_users_are_compared_if_etcd_has_no_auth_revision(disk: Path) -> None:
    """etcd 3.4 has no AuthStatus."""
    with running(etcd(disk / "source")) as server:

        async def change() -> None:
            async with library.connect(server.url) as client:
                await client.auth.role_add("reader")

        with pytest.raises(MigrationFailed, match="users, roles or permissions"):
            moving(server, disk, stop_writes=change)
        untouched(server, disk)


def test_existing_alarm_is_checked_first(source: Server, disk: Path) -> None:
    moving(source, disk)
    with pytest.raises(MigrationFailed, match="has a CORRUPT alarm"):
        moving(source, disk, "another")


def test_compaction_during_the_migration_is_replicated(source: Server, disk: Path) -> None:
    async def compact() -> None:
        async with library.connect(source.url) as client:
            for n in range(20):
                await client.put("often", b"%d" % n)
            await client.compact(60, physical=True)

    moving(source, disk, stop_writes=compact)
    with library.open_node_blocking(data_dir=disk / "new") as moved:
        assert moved.maintenance.hash_kv().compact_revision == 60
        with pytest.raises(errors.Compacted):
            moved.get("often", revision=59)
        held = moved.get("often", revision=60)
        assert held is not None
        assert held.value == b"8"


def test_leases_match_the_source_at_the_end(source: Server, disk: Path) -> None:
    """Leases granted before and after the snapshot, and revoked after it; a long one keeps its remaining time."""
    with connect_blocking(source.url) as client:
        client.lease_grant(100, lease_id=1)
        client.lease_grant(100, lease_id=2)
        client.put("gone", b"", lease=2)
        client.lease_grant(5000, lease_id=3)

    async def change() -> None:
        async with library.connect(source.url) as client:
            await client.lease_revoke(2)
            await client.lease_grant(200, lease_id=4)
            await client.put("held", b"", lease=4)

    moving(source, disk, stop_writes=change)
    with library.open_node_blocking(data_dir=disk / "new") as moved:
        assert sorted(moved.leases()) == [1, 3, 4]
        assert moved.lease_time_to_live(4, keys=True).keys == (b"held",)
        assert moved.lease_time_to_live(3).granted_ttl_s == 5000
        remaining = {lease: found.remaining for lease in (1, 3, 4) if (found := lessor_of(moved).get(lease))}
        assert remaining[1] == remaining[4] == 0, "the full TTL, as after an election in etcd"
        assert 0 < remaining[3] <= 5000
        assert moved.get("gone") is None


def lessor_of(moved: Any) -> Lessor:
    lessor: Lessor = moved._inner.node.member.machine.lessor
    return lessor


@pytest.mark.parametrize("stage", ["snapshot", "restore", "follow", "close", "stopped", "verify"])
@pytest.mark.parametrize("backend", ["trio", "asyncio"])
def test_cancellation_at_any_point_leaves_nothing(stage: str, backend: str, source: Server, disk: Path) -> None:
    """Also while writes are fenced: the fence is removed."""

    class Cancelling(MigrationProgress):
        scope: anyio.CancelScope

        def __setattr__(self, name: str, value: Any) -> None:
            if name == "stage" and value == stage:
                self.scope.cancel()
            super().__setattr__(name, value)

    async def go() -> None:
        async with library.connect(source.url) as client:
            progress = Cancelling()
            with anyio.CancelScope() as scope:
                object.__setattr__(progress, "scope", scope)
                await migrate(client, data_dir=disk / "new", progress=progress)
            assert scope.cancelled_caught

    anyio.run(go, backend=backend)
    untouched(source, disk)


# -- the directory that follows the source


@pytest.fixture
def followed(source: Server, disk: Path) -> Iterator[CatchUpDirectory]:
    """A directory restored from the source, at revision 51."""
    with connect_blocking(source.url) as client:
        library.recipes.save_snapshot_blocking(client, disk / "snapshot")
    library.recipes.restore_snapshot(disk / "snapshot", data_dir=disk / "new")
    directory = CatchUpDirectory(NodeConfig(data_dir=disk / "new", listen_client_urls=()), Plugins())
    assert directory.revision == 51
    yield directory
    directory.close()


@pytest.mark.parametrize(
    ("changes", "said", "kept"),
    [
        ([Change(53, b"k", b"v", 53, 1)], "revision 53 does not follow 51", 51),
        ([Change(51, b"k", b"v", 51, 1)], "revision 51 does not follow 51", 51),
        ([Change(52, b"k", b"v", 52, 1), Change(54, b"k", b"v", 52, 2)], "54 does not follow 52", 52),
        ([Change(52, b"k", b"v", 40, 2)], "version 2, created at 40, but the copy has 1, created at 52", 51),
        ([Change(52, b"k", None)], "deletes b'k', which does not exist", 51),
        ([Change(52, b"k", b"v", 52, 1), Change(52, b"l", None)], "deletes b'l'", 51),
    ],
)
def test_inconsistent_change_is_rejected(
    changes: list[Change], said: str, kept: int, followed: CatchUpDirectory
) -> None:
    with pytest.raises(CatchUpError, match=re.escape(said)):
        followed.append(changes)
    assert followed.revision == kept
    followed.append([Change(kept + 1, b"after", b"v", kept + 1, 1)])


def test_key_with_a_missing_lease_is_rejected(followed: CatchUpDirectory) -> None:
    followed.append([Change(52, b"k", b"v", 52, 1, 7)])
    with pytest.raises(CatchUpError, match="has lease 7"):
        followed.settle({}, -1)
    followed.settle({7: (60, 0)}, -1)
    followed.append([Change(53, b"k", b"v", 52, 2)])
    followed.settle({}, -1)


def test_key_deleted_and_put_again_in_one_revision_is_two_records(followed: CatchUpDirectory) -> None:
    followed.append([Change(52, b"old/1", None), Change(52, b"old/1", b"v", 52, 1)])
    assert (followed.revision, followed.keys) == (52, 50)

"""docs/disaster-recovery.md: the test causes each failure, and then runs the page's commands as they are written."""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Callable, Iterator
from pathlib import Path

import grpc
import pytest

from tests.evidence import real_disk
from tests.plugins.tasks.backup.live import archived
from tests.system.cluster.harness import wait_for
from tests.system.drills.world import HOSTS, World, drills, steps
from trimaran.state.checksum_summary import BUCKET, INSTALLING, KEY

pytestmark = [pytest.mark.long, pytest.mark.cluster]

GUIDE = "docs/disaster-recovery.md"
BY_HAND = "docs/reference/recovery-by-hand.md"
THREE = HOSTS[:3]
QUOTA_BYTES = 16 * 1024 * 1024


@pytest.fixture(scope="module")
def world() -> Iterator[World]:
    """One cluster for all tests, since each drill leaves it healthy. Members compare their data every second."""
    with real_disk("drill-") as directory:
        world = World(directory)
        try:
            world.start(
                f"quota-backend-bytes = {QUOTA_BYTES}", "auto-compact-when-full = false", 'corrupt-check-time = "1s"'
            )
            yield world
        finally:
            world.close()


def run(world: World, drill: str, change: Callable[[str], str] = str) -> str:
    said = world.run(GUIDE if drill in drills(GUIDE) else BY_HAND, drill, change)
    assert "Traceback" not in said
    return said


def put(world: World, key: bytes, value: bytes = b"v") -> None:
    """Put through any member that responds; a member that has just lost its leader may not."""

    def done() -> bool:
        for host in THREE:
            try:
                world.client(host).put(key, value)
            except grpc.RpcError:
                continue
            return True
        return False

    wait_for(f"a put of {key!r}", done)


def keys(world: World, host: str) -> dict[bytes, bytes]:
    response = wait_for(f"{host} responds", lambda: world.client(host).range(b"\0", b"\0", timeout_s=10))
    return {kv.key: kv.value for kv in response.kvs}


def same_everywhere(world: World) -> None:
    found = [keys(world, host) for host in THREE]
    assert found[0] == found[1] == found[2]
    assert {member.name for member in world.client("m1").members()} == set(THREE)


@pytest.fixture(scope="module")
def archiving(world: World) -> str:
    """Enable continuous backup for all later drills; returns the output."""
    return run(world, "continuous-backup")


@pytest.fixture(scope="module")
def backed_up(world: World) -> str:
    """Run a backup between two writes; returns its output."""
    put(world, b"before the backup")
    said = run(world, "backup")
    put(world, b"after the backup")
    return said


def test_continuous_backup_is_enabled(archiving: str) -> None:
    assert "restores revisions " in archiving


def test_backup_is_saved_verified_and_kept(world: World, backed_up: str) -> None:
    (name,) = re.findall(r"^trimaran-\d{8}T\d{6}Z\.db$", backed_up, re.MULTILINE)
    assert (world.directory / "m1/var/backups/trimaran" / name).stat().st_size > 0


def test_failed_backup_leaves_no_file(world: World) -> None:
    """The backup of a member that does not run fails; the earlier backup stays."""
    before = sorted((world.directory / "m1/var/backups/trimaran").iterdir())
    world.shell("ssh m4 systemctl start trimaran-backup", fails=True)
    assert not list((world.directory / "m4/var/backups/trimaran").iterdir())
    assert sorted((world.directory / "m1/var/backups/trimaran").iterdir()) == before


def test_lost_member_is_replaced(world: World) -> None:
    world.shell("ssh m3 systemctl kill -s KILL trimaran; ssh m3 rm -rf /var/lib/trimaran/data")
    put(world, b"written by two")
    run(world, "lost-member")
    same_everywhere(world)


def test_full_store_is_compacted_and_accepts_writes_again(world: World) -> None:
    value = b"x" * 256 * 1024
    with pytest.raises(grpc.RpcError, match="database space exceeded"):
        _overwrite(world, value, 1_000)
    run(world, "no-space")
    _overwrite(world, value, 3)
    assert not world.client("m1").status().errors
    world.client("m1").delete(b"overwritten")


def _overwrite(world: World, value: bytes, times: int) -> None:
    for _ in range(times):
        world.client("m1").put(b"overwritten", value, timeout_s=10)


def test_diverged_member_is_replaced(world: World) -> None:
    """A value on m2 differs but has a valid checksum, as after a bug, and m2 may not repair itself."""
    put(world, b"before it differs", b"right")
    world.shell("ssh m2 systemctl stop trimaran")
    _change_a_value(world.data_dir("m2") / "state.db", b"right", b"wrong")
    settings = world.directory / "m2/etc/trimaran/trimaran.toml"
    settings.write_text("auto-repair = false\n" + settings.read_text())
    assert "has different data" in world.shell("ssh m2 systemctl start trimaran", fails=True)
    wait_for("the alarm", lambda: any("CORRUPT" in error for error in world.client("m1").status().errors))
    with pytest.raises(grpc.RpcError, match="corrupt cluster"):
        world.client("m1").put(b"k", b"v")
    run(world, "corrupt")
    settings.write_text(settings.read_text().replace("auto-repair = false\n", ""))
    _replace(world, "m2")
    put(world, b"after it differed")
    same_everywhere(world)
    assert keys(world, "m2")[b"before it differs"] == b"right"


def _change_a_value(path: Path, old: bytes, new: bytes) -> None:
    with sqlite3.connect(path) as database:
        database.execute("DELETE FROM pairs WHERE bucket = ?", (BUCKET,))
        database.execute("INSERT INTO pairs VALUES (?, ?, ?)", (BUCKET, KEY, INSTALLING))  # they are computed again
        database.commit()
        database.execute("PRAGMA wal_checkpoint(TRUNCATE)")
    database.close()
    content = path.read_bytes()
    assert old in content
    path.write_bytes(content.replace(old, new))


def _replace(world: World, host: str) -> None:
    """Run the page's steps for m3 on this host, which has already been removed."""
    (block,) = steps(BY_HAND, "lost-member")
    address = f"10.0.0.{HOSTS.index(host) + 1}"
    world.paste(block.replace("m3", host).replace("10.0.0.3", address).replace(f"{address}:2379", "10.0.0.3:2379"))


def test_one_member_continues_alone_after_quorum_loss(world: World) -> None:
    put(world, b"acknowledged by a quorum")
    wait_for("it at m1", lambda: world.client("m1").range(b"acknowledged by a quorum", serializable=True).kvs)
    world.shell("ssh m2 systemctl kill -s KILL trimaran; ssh m3 systemctl kill -s KILL trimaran")
    with pytest.raises(grpc.RpcError):
        world.client("m1").put(b"k", b"v", timeout_s=2)
    run(world, "quorum-lost")
    put(world, b"after the quorum was lost")
    members = {member.ID for member in world.client("m1").members()}
    force, grow = steps(BY_HAND, "quorum-lost")
    assert "the cluster has a quorum" in world.paste(force, fails=True)
    world.paste(grow)
    assert {member.ID for member in world.client("m1").members()} == members, "repeated steps change nothing"
    same_everywhere(world)
    assert keys(world, "m3").keys() >= {b"acknowledged by a quorum", b"after the quorum was lost"}


def test_snapshot_is_restored_to_new_members(world: World, backed_up: str) -> None:
    run(world, "restore")
    same_everywhere(world)
    assert b"before the backup" in keys(world, "m2")
    assert b"after the backup" not in keys(world, "m2")
    put(world, b"after the restore")
    assert "m1 is still running" in world.paste(steps(BY_HAND, "restore")[1], fails=True)
    assert b"after the restore" in keys(world, "m2")
    same_everywhere(world)


def test_continuous_backup_is_restored_to_new_members(world: World, archiving: str) -> None:
    """The earlier drills may have begun several histories."""
    put(world, b"before the disaster")
    newest = archived(world.directory / "shared").folder
    expected = keys(world, "m1")
    world.shell("for host in m1 m2 m3; do ssh $host systemctl kill -s KILL trimaran; done")
    world.shell("ssh m2 rm -rf /var/lib/trimaran/data")
    before = (world.data_dir("m1") / "member").read_text()
    restore = steps(BY_HAND, "restore-archive")[1]
    failing = restore.replace("url=/mnt/trimaran-backup point=", f"url={newest} point=--to-rev=999999")
    assert "999999" in world.paste(failing, fails=True)
    assert (world.data_dir("m1") / "member").read_text() == before
    assert not world.data_dir("m2").exists()
    run(world, "restore-archive", lambda block: block.replace("url=/mnt/trimaran-backup", f"url={newest}"))
    same_everywhere(world)
    assert keys(world, "m2") == expected
    put(world, b"after the disaster")
    assert str(archived(world.directory / "shared").folder) != str(newest)


def test_every_documented_drill_is_run() -> None:
    tested = re.findall(r'run\(world, "([a-z-]+)"', Path(__file__).read_text())
    assert sorted(drills(GUIDE) + drills(BY_HAND)) == sorted(tested)

"""`trimaran snapshot restore | status`: a restore brings everything back under a new identity, or changes nothing."""

from __future__ import annotations

import hashlib
import io
import json
import os
import subprocess
import sys
from pathlib import Path
from random import Random
from typing import Any

import pytest
import trio
from click.testing import CliRunner, Result

import trimaran as library
from tests.system.durability.etcd_files import etcdctl_status
from tests.system.durability.nodes import (
    LEASE,
    QUIET,
    Waiting,
    call,
    everything,
    filled,
    put,
    save_dump,
    save_snapshot,
    settings,
)
from trimaran.api.messages import (
    HashKVRequest,
    LeaseTimeToLiveRequest,
    MemberListRequest,
    RangeRequest,
    SnapshotRequest,
)
from trimaran.disk.datadir import open_data_dir
from trimaran.hooks.storage import StorageForeignError
from trimaran.state.dump import read_dump
from trimaran.state.membership import cluster_id, member_id
from trimaran_cli import main
from trimaran_client.data.values import WatchCompacted
from trimaran_server.lifecycle import open_node
from trimaran_server.node import Node
from trimaran_tools import restore as restore_module

pytestmark = pytest.mark.long

TOKEN = "restored"
URL = "http://localhost:2380"


async def observed(node: Node) -> dict[str, Any]:
    """What a client can see, and what must be the same after a snapshot and a restore."""
    hashed = await call(node, "/etcdserverpb.Maintenance/HashKV", HashKVRequest(revision=0))
    older = await call(node, "/etcdserverpb.KV/Range", RangeRequest(key=b"k", range_end=b"l", revision=50))
    compacted = await call(node, "/etcdserverpb.KV/Range", RangeRequest(key=b"k", revision=39))
    lease = await call(node, "/etcdserverpb.Lease/LeaseTimeToLive", LeaseTimeToLiveRequest(ID=LEASE, keys=True))
    return {
        "revision": node.member.store.revision,
        "now": await everything(node),
        "at 50": [kv.SerializeToString() for kv in older.answer.kvs],
        "at 39": compacted.status,
        "hash": (hashed.answer.hash, hashed.answer.compact_revision),
        "lease": (lease.answer.grantedTTL, list(lease.answer.keys)),
    }


Saved = tuple[Path, dict[str, Any]]


def save(disk: Path, kind: str) -> Saved:
    config = filled(disk / "old")

    async def take() -> dict[str, Any]:
        async with open_node(config, log=QUIET) as node:
            if kind == "dump":
                await save_dump(node, disk / "snapshot.db")
            else:
                await save_snapshot(node, disk / "snapshot.db")
            return await observed(node)

    return disk / "snapshot.db", trio.run(take)


@pytest.fixture
def saved(disk: Path) -> Saved:
    """A snapshot file, and what a client saw of its member."""
    return save(disk, "database")


@pytest.fixture
def dumped(disk: Path) -> Saved:
    """The same in trimaran's older format, which members still use among themselves."""
    return save(disk, "dump")


def run(*arguments: str | Path) -> Result:
    return CliRunner().invoke(main, ["snapshot", *map(str, arguments)])


@pytest.mark.parametrize(
    ("kind", "flags", "stores"),
    [
        ("database", (), {}),
        ("database", ("--log-storage", "sqlite"), {"log_storage": "sqlite"}),
        ("dump", (), {}),
    ],
    ids=["segments", "sqlite", "dump"],
)
def test_restored_member_has_the_same_state(
    kind: str, flags: tuple[str, ...], stores: dict[str, str], disk: Path
) -> None:
    file, expected = save(disk, kind)
    result = run("restore", file, "--data-dir", disk / "new", "--initial-cluster-token", TOKEN, *flags)
    assert result.exit_code == 0, result.output
    assert f"revision {expected['revision']}" in result.output
    checked = CliRunner().invoke(main, ["check", str(disk / "new"), *flags])
    assert checked.exit_code == 0, checked.output
    config = settings(disk / "new", initial_cluster_token=TOKEN, **stores)

    async def start(revision: int) -> int:
        async with open_node(config, log=QUIET) as node:
            if revision == expected["revision"]:
                assert await observed(node) == expected
            assert node.member.store.revision == revision
            # The log starts after an entry that no member has, so a member that joins later must be sent the state.
            assert node.member.consensus.first_index == 2
            assert await put(node, b"after")
            return revision + 1

    revision = expected["revision"]
    for _ in range(3):
        revision = trio.run(start, revision)


BUMP = ("--bump-revision", "1000000", "--mark-compacted")


@pytest.mark.parametrize("kind", ["database", "dump"])
def test_bumped_revision_makes_older_watches_fail_as_compacted(kind: str, disk: Path) -> None:
    """etcdutl 3.6: the revision goes up by the number, and all up to there is compacted. Keys stay as they are."""
    file, expected = save(disk, kind)
    result = run("restore", file, "--data-dir", disk / "new", *BUMP)
    assert result.exit_code == 0, result.output
    raised = expected["revision"] + 1_000_000
    assert f"revision {raised}," in result.output
    checked = CliRunner().invoke(main, ["check", str(disk / "new")])
    assert checked.exit_code == 0, checked.output
    assert f"revision {raised}, compacted at {raised}" in checked.output

    async def look() -> None:
        async with open_node(settings(disk / "new"), log=QUIET) as node:
            assert await everything(node) == expected["now"]
            assert node.member.store.revision == raised
            leased = LeaseTimeToLiveRequest(ID=LEASE, keys=True)
            lease = await call(node, "/etcdserverpb.Lease/LeaseTimeToLive", leased)
            assert (lease.answer.grantedTTL, list(lease.answer.keys)) == expected["lease"]

    trio.run(look)
    with library.open_node_blocking(data_dir=disk / "new") as client:
        for seen in (expected["revision"], expected["revision"] + 500):
            with pytest.raises(WatchCompacted) as told, client.watch("k", start_revision=seen + 1) as watch:
                next(iter(watch))
            assert told.value.compact_revision == raised
        assert client.put("k", b"after").revision == raised + 1
        with client.watch("k", start_revision=raised + 1) as watch:
            assert next(iter(watch)).kv.value == b"after"
    assert CliRunner().invoke(main, ["check", str(disk / "new")]).exit_code == 0


def test_bump_beyond_the_maximum_revision_is_rejected(saved: Saved, disk: Path) -> None:
    result = run("restore", saved[0], "--data-dir", disk / "new", "--mark-compacted", "--bump-revision", str(1 << 62))
    assert result.exit_code == 1
    assert f"cannot bump revision {saved[1]['revision']} by {1 << 62}" in result.output
    assert not (disk / "new").exists()


@pytest.mark.parametrize(
    ("flags", "told"),
    [
        (BUMP[:2], "--bump-revision 1000000 requires --mark-compacted"),
        (BUMP[2:], "--mark-compacted requires a positive --bump-revision"),
        (("--bump-revision", "-1", "--mark-compacted"), "-1 is not in the range"),
    ],
)
def test_bump_revision_and_mark_compacted_require_each_other(flags: tuple[str, ...], told: str, disk: Path) -> None:
    (disk / "any").touch()
    result = run("restore", disk / "any", "--data-dir", disk / "new", *flags)
    assert result.exit_code == 2
    assert told in result.output


def test_restored_member_takes_its_identity_from_the_flags(saved: Saved, disk: Path) -> None:
    """etcd: member ids are hashes of the peer URLs and the token; nothing of the old cluster's membership is left."""
    file, _ = saved
    url = "http://elsewhere:2380"
    flags = ["--name", "m1", "--initial-advertise-peer-urls", url, "--initial-cluster-token", TOKEN]
    result = run("restore", file, "--data-dir", disk / "new", *flags)
    assert result.exit_code == 0, result.output
    own = member_id([url], TOKEN)
    assert f"member m1 ({own:x}) of cluster " in result.output
    identity = {"initial_advertise_peer_urls": [url], "initial_cluster_token": TOKEN}

    async def look() -> None:
        async with open_node(settings(disk / "new", name="m1", **identity), log=QUIET) as node:
            listed = await call(node, "/etcdserverpb.Cluster/MemberList", MemberListRequest())
            assert [(m.ID, m.name, list(m.peerURLs)) for m in listed.answer.members] == [(own, "m1", [url])]
            assert listed.answer.header.cluster_id == int(result.stdout.split()[-1], 16) != cluster_id([own])
        async with open_node(settings(disk / "new"), log=QUIET) as node:
            assert node.member.id == own, "as in etcd, the flags of a later start do not change it"

    trio.run(look)


def test_non_empty_directory_is_rejected(saved: Saved, disk: Path) -> None:
    file, _ = saved
    (disk / "new").mkdir()
    assert run("restore", file, "--data-dir", disk / "new").exit_code == 0, "an empty one is fine"
    held = sorted(path.name for path in (disk / "new").iterdir())
    result = run("restore", file, "--data-dir", disk / "new")
    assert result.exit_code == 1
    assert "is not empty" in result.output
    assert sorted(path.name for path in (disk / "new").iterdir()) == held


def test_existing_directory_is_filled_and_not_replaced(
    saved: Saved, disk: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It may be a mount point, the target of a link, or the current directory of the shell that starts the member."""
    file, expected = saved
    for number, name in enumerate(("volume", "link", ".")):
        real = disk / f"real{number}"
        real.mkdir(mode=0o755)
        (real / ".keep").touch()
        (real / "nacl.key").write_text("secret")  # the user may have run `trimaran keygen` before
        (disk / "link").unlink(missing_ok=True)
        (disk / "link").symlink_to(real)
        monkeypatch.chdir(real)
        target = {"volume": real, "link": disk / "link", ".": Path()}[name]
        before = real.stat().st_ino
        result = run("restore", file, "--data-dir", target)
        assert result.exit_code == 0, result.output
        assert real.stat().st_ino == before
        assert (disk / "link").is_symlink()
        assert sorted(os.listdir(real)) == [
            ".keep",
            "format",
            "lock",
            "log",
            "member",
            "nacl.key",
            "state.db",
            "trimaran.owned",
        ]
        assert (real / "nacl.key").read_text() == "secret"
        checked = CliRunner().invoke(main, ["check", "."])
        assert checked.exit_code == 0, checked.output
        assert f"revision {expected['revision']}" in checked.output
    assert not [path for path in disk.iterdir() if "restore-" in path.name]


def test_dangling_symlink_has_its_target_directory_created(saved: Saved, disk: Path) -> None:
    (disk / "link").symlink_to(disk / "far" / "new")
    result = run("restore", saved[0], "--data-dir", disk / "link")
    assert result.exit_code == 0, result.output
    assert (disk / "link").is_symlink()
    assert (disk / "far" / "new" / "format").exists()


def test_corrupt_snapshot_leaves_an_existing_directory_unused(saved: Saved, disk: Path) -> None:
    file, _ = saved
    (disk / "damaged.db").write_bytes(file.read_bytes()[:8192] + b"?" * (file.stat().st_size - 8192))
    (disk / "new").mkdir()
    flags = ("--data-dir", disk / "new", "--skip-hash-check")
    assert run("restore", disk / "damaged.db", *flags).exit_code == 1
    assert set(os.listdir(disk / "new")) <= {"lock", ".incomplete-restore"}
    assert run("restore", file, *flags).exit_code == 0


def nothing_new(disk: Path) -> bool:
    return sorted(path.name for path in disk.iterdir()) == [
        ".new.incomplete-restore",
        "damaged.db",
        "old",
        "snapshot.db",
    ]


def test_corrupt_snapshot_is_rejected_and_leaves_no_data(dumped: Saved, disk: Path) -> None:
    """tests/system/durability/test_etcd_snapshot.py has the same test for etcd's format."""
    file, _ = dumped
    content, damaged = file.read_bytes(), disk / "damaged.db"
    chance = Random(5)
    end = len(content) - 32
    whole = io.BytesIO(content[:end])
    list(read_dump(whole))
    versions = [content[:cut] for cut in (0, 10, 33, 512 + 32, end - 512, end - 1)]
    places = [0, 25, end, len(content) - 1, *(chance.randrange(whole.tell()) for _ in range(12))]
    versions += [content[:at] + bytes([content[at] ^ 1]) + content[at + 1 :] for at in places]
    for version in versions:
        damaged.write_bytes(version)
        result = run("restore", damaged, "--data-dir", disk / "new")
        assert result.exit_code == 1
        assert result.output.startswith("Error: ")
        assert nothing_new(disk)
    for version in [version for version in versions if version[:end] != content[:end] and len(version) != end - 1]:
        # Even without the hash, every frame has a checksum of its own.
        damaged.write_bytes(version)
        result = run("restore", damaged, "--data-dir", disk / "new", "--skip-hash-check")
        assert result.exit_code == 1, result.output
        assert nothing_new(disk)


def test_snapshot_without_a_hash_needs_skip_hash_check(saved: Saved, disk: Path) -> None:
    file, expected = saved
    bare = disk / "bare.db"
    bare.write_bytes(file.read_bytes()[:-32])
    result = run("restore", bare, "--data-dir", disk / "new")
    assert result.exit_code == 1
    assert "--skip-hash-check" in result.output
    result = run("restore", bare, "--data-dir", disk / "new", "--skip-hash-check")
    assert result.exit_code == 0, result.output
    assert f"revision {expected['revision']}" in result.output


@pytest.mark.parametrize("call_failing", ["rename", "fsync_dir"])
def test_failure_in_the_last_step_of_a_restore_is_reported(
    call_failing: str, saved: Saved, disk: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file, _ = saved

    def fail(*_: Any) -> None:
        raise OSError(5, "Input/output error")

    if call_failing == "rename":
        monkeypatch.setattr("trimaran_tools.new_directory.os.rename", fail)
        monkeypatch.setattr(restore_module, "_fill", _no_fill)
        monkeypatch.setattr(restore_module, "mark_restored", lambda _made: None)
    else:
        (disk / ".new.incomplete-restore").touch()  # or its sync would be the one that fails
        monkeypatch.setattr("trimaran_tools.new_directory.fsync_dir", fail)
    result = run("restore", file, "--data-dir", disk / "new")
    assert result.exit_code == 1
    assert "Input/output error" in result.output
    assert not [path for path in disk.iterdir() if "restore-" in path.name]
    if call_failing == "rename":
        assert not (disk / "new").exists()


async def _no_fill(*_: Any) -> None:
    """Replaces the step that fills the directory, because that step renames files, too."""


def test_killed_restore_leaves_an_existing_directory_complete_or_rejected(saved: Saved, disk: Path) -> None:
    file, expected = saved
    chance = Random(12)
    for number in range(8):
        target = disk / f"new{number}"
        target.mkdir()
        kill_in_restore(file, target, chance)
        if (target / "format").exists():
            checked = CliRunner().invoke(main, ["check", str(target)])
            assert checked.exit_code == 0, checked.output
            assert f"revision {expected['revision']}" in checked.output
        elif set(os.listdir(target)) - {"lock", ".incomplete-restore"}:
            with pytest.raises(StorageForeignError, match="interrupted"):
                open_data_dir(target)
            again = run("restore", file, "--data-dir", target)
            assert again.exit_code == 1
            assert "empty the directory" in again.output
        else:
            assert run("restore", file, "--data-dir", target).exit_code == 0


def kill_in_restore(file: Path, target: Path, chance: Random) -> None:
    """Kill the restore at a random moment, or after its end."""
    command = [sys.executable, "-m", "trimaran", "snapshot", "restore", str(file), "--data-dir", str(target)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, env=dict(os.environ)) as process:
        try:
            process.wait(chance.uniform(0.2, 0.9))
        except subprocess.TimeoutExpired:
            process.kill()


def test_killed_restore_leaves_a_complete_directory_or_none(saved: Saved, disk: Path) -> None:
    file, expected = saved
    chance = Random(11)
    left = {"whole": 0, "none": 0}
    for number in range(8):
        target = disk / f"new{number}"
        kill_in_restore(file, target, chance)
        if target.exists():
            left["whole"] += 1
            checked = CliRunner().invoke(main, ["check", str(target)])
            assert checked.exit_code == 0, checked.output
            assert f"revision {expected['revision']}" in checked.output
        else:
            left["none"] += 1
            # A killed restore's temporary directory has a name that no user gives a member, so the target is free.
            assert run("restore", file, "--data-dir", target).exit_code == 0
    assert sum(left.values()) == 8


@pytest.mark.parametrize("kind", ["database", "dump"])
def test_status_describes_the_snapshot(kind: str, disk: Path) -> None:
    """etcdctl snapshot status: the same four values and the version, in its three formats."""
    file, expected = save(disk, kind)
    found = json.loads(run("status", file, "-w", "json").output)
    if kind == "dump":
        counted = sum(1 for _ in read_dump(io.BytesIO(file.read_bytes())))
        assert found["totalSize"] == file.stat().st_size
        assert found["version"].startswith("3.7.")
    else:
        counted = etcdctl_status(file)["totalKey"]
        assert found == etcdctl_status(file) | {"version": "3.6.0"}
    assert found["totalKey"] == counted
    assert found["revision"] == expected["revision"]
    simple = run("status", file).output.strip().split(", ")
    assert simple[:3] == [f"{found['hash']:x}", str(found["revision"]), str(counted)]
    table = run("status", file, "-w", "table").output.splitlines()
    assert [cell.strip() for cell in table[1].strip("|").split("|")] == [
        "HASH",
        "REVISION",
        "TOTAL KEYS",
        "TOTAL SIZE",
        "VERSION",
    ]
    assert [cell.strip() for cell in table[3].strip("|").split("|")] == simple


def test_status_of_a_file_that_is_not_a_snapshot_is_an_error(saved: Saved, disk: Path) -> None:
    file, _ = saved
    content = file.read_bytes()
    for wrong in (
        b"",
        b"hello",
        content[:700],
        content[:-1] + bytes([content[-1] ^ 1]),
        content[:40] + b"?" + content[41:],
    ):
        (disk / "wrong.db").write_bytes(wrong)
        result = run("status", disk / "wrong.db")
        assert result.exit_code == 1
        assert result.output.startswith("Error: ")


def test_status_hash_depends_on_the_content(saved: Saved, disk: Path) -> None:
    file, _ = saved
    other = filled(disk / "other")

    async def take() -> None:
        async with open_node(other, log=QUIET) as node:
            assert await put(node, b"one more")
            await save_snapshot(node, disk / "other.db")

    trio.run(take)
    first, second = (json.loads(run("status", path, "-w", "json").output) for path in (file, disk / "other.db"))
    assert first["hash"] != second["hash"]
    assert hashlib.sha256(file.read_bytes()[:-32]).digest() == file.read_bytes()[-32:]


def test_snapshot_in_progress_leaves_no_file_after_a_crash(disk: Path) -> None:
    """runtime/storage/stores.py, SpooledSnapshot: after a crash no file is left."""
    config = filled(disk / "data")

    async def main() -> list[str]:
        async with open_node(config, log=QUIET) as node:
            assert await put(node, b"large", b"v" * 500_000)
            taken = Waiting("/etcdserverpb.Maintenance/Snapshot")
            taken.room = 1  # a client that reads one message and then stops reading
            node.methods[taken.path].start(taken, SnapshotRequest().SerializeToString())
            with trio.fail_after(10):
                while not taken.sent:
                    await trio.sleep(0.001)
            return sorted(os.listdir(config.data_dir))

    assert trio.run(main) == ["format", "lock", "log", "member", "schedule", "state.db", "state.db-shm", "state.db-wal"]

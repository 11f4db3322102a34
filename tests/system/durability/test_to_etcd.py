"""A trimaran snapshot used with etcd: its tools accept the file, and a restored server looks the same to clients.

Covers trimaran_snapshot/etcd_dump.py. etcd: server/storage/schema (layout), etcdctl/snapshot (what status and restore
require of a file).
"""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from tempfile import TemporaryFile
from typing import Any

import pytest
from click.testing import CliRunner, Result
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from tests.servers import Server, etcd, require_tool, running, trimaran
from tests.system.durability.etcd_files import ROOT, EtcdFiles, etcdctl, etcdctl_status, fill, observe, save_etcd_files
from trimaran.api import messages as pb
from trimaran.api.learner_policy import LearnerMode, LearnerPolicy
from trimaran.api.wire import encode_kv, encode_tombstone
from trimaran.mvcc.revision import Revision
from trimaran.state import alarms, auth, leases, membership, meta
from trimaran.state.dump import DumpError
from trimaran.state.membership import MemberInfo
from trimaran_cli import main
from trimaran_client import connect_blocking, errors
from trimaran_memory import MemoryState
from trimaran_snapshot.etcd_dump import dump_database
from trimaran_tools.snapshot_file import read_snapshot

pytestmark = pytest.mark.long

EXAMPLES = int(os.environ.get("TRIMARAN_FUZZ_EXAMPLES", "150"))
#: Password hashes that etcd can check, for users who log in there later.
BCRYPT = '[plugins.auth.argon2]\nnew_hashes = "bcrypt"\nbcrypt_cost = 4\n'
#: Another etcd and its tool, newer than Debian's: their snapshot commands have other requirements for the file.
OTHER_ETCD, OTHER_ETCDUTL = (os.environ.get(f"TRIMARAN_{name}") for name in ("REFERENCE_ETCD", "REFERENCE_ETCDUTL"))


@dataclass(frozen=True)
class Filled:
    """`seen` is what clients saw of the member when `snapshot` was taken, `hashes` its HashKV by revision."""

    snapshot: Path
    seen: dict[str, Any]
    hashes: dict[int, tuple[int, int]]
    watched: list[bytes]


def run(*arguments: str | Path) -> Result:
    return CliRunner().invoke(main, ["snapshot", *map(str, arguments)])


def hashes(url: str, revisions: Iterator[int] | range) -> dict[int, tuple[int, int]]:
    with connect_blocking(url, user="root", password="secret") as client:
        found = {revision: client.maintenance.hash_kv(revision) for revision in revisions}
    return {revision: (each.hash, each.compact_revision) for revision, each in found.items()}


def history(url: str, start: int, end: int) -> list[bytes]:
    """Every event of the revisions [start, end], as a watch delivers it."""
    told: list[bytes] = []
    with (
        connect_blocking(url, user="root", password="secret") as client,
        client.watch_prefix("", start_revision=start) as watch,
    ):
        for event in watch:
            told.append(repr((event.kind, event.kv)).encode())
            if event.revision >= end:
                return told
    raise AssertionError("the watch ended")


def look(server: Server, snapshot: Path) -> Filled:
    etcdctl(server.url, *ROOT, "snapshot", "save", str(snapshot))
    seen = observe(server.url)
    revision = seen["now"]["header"]["revision"]
    return Filled(snapshot, seen, hashes(server.url, range(21, revision + 1)), history(server.url, 21, revision))


def shows_the_same(server: Server, filled: Filled) -> None:
    assert observe(server.url) == filled.seen
    assert hashes(server.url, iter(filled.hashes)) == filled.hashes
    assert history(server.url, 21, max(filled.hashes)) == filled.watched
    etcdctl(server.url, *ROOT, "put", "written", "after")
    after = json.loads(etcdctl(server.url, *ROOT, "get", "written", "-w", "json"))
    assert after["kvs"][0]["mod_revision"] == max(filled.hashes) + 1


def etcd_restore(snapshot: Path, data_dir: Path, tool: str | None = None) -> None:
    command = [tool or require_tool("etcdctl"), "snapshot", "restore", str(snapshot), "--data-dir", str(data_dir)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, env={**os.environ, "ETCDCTL_API": "3"})
    assert done.returncode == 0, done.stderr


@pytest.fixture(scope="module")
def filled(tmp_path_factory: pytest.TempPathFactory) -> Filled:
    """The snapshot of a filled trimaran server, and what clients saw there."""
    require_tool("etcdctl")
    folder = tmp_path_factory.mktemp("trimaran-files")
    (folder / "config.toml").write_text(BCRYPT)
    with running(trimaran(folder, "--config-file", str(folder / "config.toml"))) as server:
        fill(server.url)
        return look(server, folder / "snapshot")


@pytest.fixture(scope="module")
def files(tmp_path_factory: pytest.TempPathFactory) -> EtcdFiles:
    require_tool("etcd")
    return save_etcd_files(tmp_path_factory.mktemp("etcd-files"))


# -- a complete restore


def test_etcdctl_and_trimaran_report_the_same_snapshot_status(filled: Filled) -> None:
    """etcdctl runs bbolt's own check of the file first."""
    said = etcdctl_status(filled.snapshot)
    assert json.loads(run("status", filled.snapshot, "-w", "json").output) == said | {"version": "3.6.0"}
    assert said["revision"] == max(filled.hashes)
    assert said["totalSize"] == filled.snapshot.stat().st_size - 32


def test_etcd_restored_from_a_trimaran_snapshot_has_the_same_state(filled: Filled, tmp_path: Path) -> None:
    """The same revisions, hashes and events; leases with their keys; users, roles and their passwords."""
    etcd_restore(filled.snapshot, tmp_path / "data")
    with running(etcd(tmp_path)) as server:
        shows_the_same(server, filled)


def test_newer_etcd_restores_a_trimaran_snapshot(filled: Filled, tmp_path: Path) -> None:
    """etcd 3.5 and later read members, term and storage version from the database; 3.4 does not."""
    if not (OTHER_ETCD and OTHER_ETCDUTL):
        pytest.skip("TRIMARAN_REFERENCE_ETCD and TRIMARAN_REFERENCE_ETCDUTL are not set")
    said = subprocess.run(
        [OTHER_ETCDUTL, "snapshot", "status", str(filled.snapshot), "-w", "json"], capture_output=True
    )
    assert json.loads(said.stdout)["hash"] == etcdctl_status(filled.snapshot)["hash"], said.stderr
    etcd_restore(filled.snapshot, tmp_path / "data", OTHER_ETCDUTL)
    server = etcd(tmp_path)
    server.command[0] = OTHER_ETCD
    with running(server):
        shows_the_same(server, filled)


def test_trimaran_restored_from_its_own_snapshot_has_the_same_state(filled: Filled, tmp_path: Path) -> None:
    assert run("restore", filled.snapshot, "--data-dir", tmp_path / "data").exit_code == 0
    checked = CliRunner().invoke(main, ["check", str(tmp_path / "data")])
    assert checked.exit_code == 0, checked.output
    with running(trimaran(tmp_path)) as server:
        shows_the_same(server, filled)


def test_etcd_state_round_trips_through_trimaran(files: EtcdFiles, tmp_path: Path) -> None:
    """etcd's bcrypt hashes are kept unchanged, whichever hash trimaran uses for new passwords."""
    assert run("restore", files.snapshot, "--data-dir", tmp_path / "there" / "data").exit_code == 0
    with running(trimaran(tmp_path / "there")) as server:
        there = look(server, tmp_path / "snapshot")
    assert there.seen == files.seen
    etcd_restore(tmp_path / "snapshot", tmp_path / "back" / "data")
    with running(etcd(tmp_path / "back")) as server:
        shows_the_same(server, there)


def test_state_with_an_alarm_and_no_users_is_exported(tmp_path: Path) -> None:
    raise_it = pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, alarm=pb.AlarmType.NOSPACE, memberID=4711)
    with running(trimaran(tmp_path / "old")) as server:
        etcdctl(server.url, "put", "k", "v")
        with connect_blocking(server.url) as client:
            alarm = partial(client._inner.backend.call, "/etcdserverpb.Maintenance/Alarm")
            client._portal.submit(alarm, raise_it.SerializeToString()).result()
            expected = client.maintenance.alarms()
            assert [alarm.member_id for alarm in expected] == [4711]
        etcdctl(server.url, "snapshot", "save", str(tmp_path / "snapshot"))
    etcd_restore(tmp_path / "snapshot", tmp_path / "new" / "data")
    server = etcd(tmp_path / "new")
    server.launch()  # it does not report itself as healthy while the alarm is raised
    try:
        with connect_blocking(server.url, timeout_s=30) as client:
            held = client.get("k")
            assert held is not None
            assert held.value == b"v"
            assert client.maintenance.alarms() == expected
            with pytest.raises(errors.NoSpace):
                client.put("k", b"w")
            assert client.maintenance.disarm_all() == expected
            client.put("k", b"w")
    finally:
        server.stop()


def test_empty_member_is_exported(tmp_path: Path) -> None:
    with running(trimaran(tmp_path / "old")) as server:
        etcdctl(server.url, "snapshot", "save", str(tmp_path / "snapshot"))
    assert etcdctl_status(tmp_path / "snapshot")["revision"] == 0
    etcd_restore(tmp_path / "snapshot", tmp_path / "new" / "data")
    with running(etcd(tmp_path / "new")) as server:
        etcdctl(server.url, "put", "k", "v")
        assert etcdctl(server.url, "get", "k") == "k\nv\n"


# -- the written file, pair by pair


def state(**buckets: dict[bytes, bytes]) -> MemoryState:
    store = MemoryState()
    wire = b"\x0a\x01k\x10\x02\x18\x02\x20\x01\x2a\x01v"
    named = {name: sorted(pairs.items()) for name, pairs in buckets.items()}
    store.install(
        named, [Revision(2, 0, b"k", 2, 1, 0, False, wire), Revision(3, 0, b"k", 0, 0, 0, True, b"\x0a\x01k")]
    )
    return store


def written(store: MemoryState, path: Path) -> Path:
    snapshot = store.snapshot()
    with path.open("wb") as file:
        for piece in dump_database(snapshot):
            file.seek(piece.place)
            file.write(piece.data)
    snapshot.close()
    return path


def test_restore_metadata_round_trips(tmp_path: Path) -> None:
    """etcd and trimaran use one format: all but the members and the position in the log is restored byte for byte."""
    kept = {
        leases.BUCKET: {
            (7).to_bytes(8, "big"): (60).to_bytes(8, "big") + bytes(8),
            bytes([255]) * 8: (9_000_000_000).to_bytes(8, "big") + (5).to_bytes(8, "big"),
        },
        alarms.BUCKET: {(1).to_bytes(4, "big") + bytes([255]) * 8: b"", (2).to_bytes(4, "big") + bytes(8): b""},
        auth.BUCKET: {auth.ENABLED_KEY: b"\0", auth.REVISION_KEY: (9).to_bytes(8, "big")},
        auth.USERS_BUCKET: {b"ann": pb.User(name=b"ann", password=b"$argon2id$", roles=["r"]).SerializeToString()},
        auth.ROLES_BUCKET: {b"r": pb.Role(name=b"r").SerializeToString()},
    }
    compacted = {b"scheduledCompactRev": (2).to_bytes(8, "big") + b"_" + bytes(8)}
    learner = MemberInfo(1, "l", ("http://l",), is_learner=True, policy=LearnerPolicy(LearnerMode.STANDBY))
    left = {
        meta.BUCKET: {
            **compacted,
            meta.APPLIED_KEY: meta.encode_applied(17, 3),
            meta.INSTALLED_KEY: meta.encode_applied(9, 2),
            membership.CLUSTER_ID_KEY: bytes(8),
        },
        membership.MEMBERS_BUCKET: {bytes(7) + b"\1": learner.whole().SerializeToString()},
        membership.REMOVED_BUCKET: {bytes(8): b""},
    }
    with written(state(**kept, **left), tmp_path / "file").open("rb") as file:
        pairs, records = read_snapshot(file)
        expected = state(**kept)
        assert list(records) == expected.revisions((0, 0), 10)
    assert {name: dict(found) for name, found in pairs.items()} == {**kept, meta.BUCKET: compacted}


names = st.binary(min_size=1, max_size=6)


@st.composite
def histories(draw: st.DrawFn) -> list[Revision]:
    """The records that a store would have written: puts, puts on leases and deletes, several in one revision."""
    live: dict[bytes, tuple[int, int]] = {}
    records: list[Revision] = []
    for revision in range(2, draw(st.integers(2, 25))):
        for sub, key in enumerate(draw(st.lists(names, min_size=1, max_size=5, unique=True))):
            if key in live and draw(st.booleans()):
                del live[key]
                records.append(Revision(revision, sub, key, 0, 0, 0, True, encode_tombstone(key)))
                continue
            created, version = live.get(key, (revision, 0))
            live[key] = created, version + 1
            lease = draw(st.sampled_from([0, 7, -1]))
            value = draw(st.one_of(st.binary(max_size=30), st.integers(0, 9_000).map(bytes)))
            wire = encode_kv(key, created, revision, version + 1, value, lease)
            records.append(Revision(revision, sub, key, created, version + 1, lease, False, wire))
    return records


@settings(max_examples=EXAMPLES, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(records=histories(), granted=st.dictionaries(st.integers(1, 2**64 - 1), st.integers(1, 9_000_000_000)))
def test_arbitrary_state_round_trips(records: list[Revision], granted: dict[int, int]) -> None:
    times = {lease: ttl.to_bytes(8, "big") + bytes(8) for lease, ttl in {7: 60, 2**64 - 1: 60, **granted}.items()}
    kept = {lease.to_bytes(8, "big"): value for lease, value in times.items()}
    store = MemoryState()
    store.install({leases.BUCKET: sorted(kept.items())}, records)
    snapshot = store.snapshot()
    with TemporaryFile() as file:
        for piece in dump_database(snapshot):
            file.seek(piece.place)
            file.write(piece.data)
        file.flush()
        pairs, found = read_snapshot(file)
        assert list(found) == records
        assert {name: dict(each) for name, each in pairs.items() if each} == {leases.BUCKET: kept}
    snapshot.close()


def test_log_position_is_stored_in_etcd_format(tmp_path: Path) -> None:
    from trimaran.raft import ConfState
    from trimaran_snapshot.bolt import BoltFile

    conf = ConfState(voters=(2**63, 5), learners=(7,))
    held = {meta.APPLIED_KEY: meta.encode_applied(17, 3), meta.CONF_STATE_KEY: meta.encode_conf_state(conf)}
    data = written(state(**{meta.BUCKET: held}), tmp_path / "file").read_bytes()
    database = BoltFile(lambda offset, size: data[offset : offset + size], len(data))
    assert dict(database.pairs(b"meta")) == {
        b"consistent_index": (17).to_bytes(8, "big"),
        b"term": (3).to_bytes(8, "big"),
        b"confState": b'{"voters":[9223372036854775808,5],"learners":[7],"auto_leave":false}',
        b"storageVersion": b"3.6.0",
    }
    assert set(database.buckets) == {
        *(b"key", b"meta", b"lease", b"alarm", b"cluster", b"members", b"members_removed"),
        *(b"auth", b"authUsers", b"authRoles"),
    }


@pytest.mark.parametrize("buckets", [{"of_tomorrow": {b"k": b"v"}}, {meta.BUCKET: {b"of_tomorrow": b""}}])
def test_data_that_etcd_cannot_store_is_not_dropped_silently(
    buckets: dict[str, dict[bytes, bytes]], tmp_path: Path
) -> None:
    with pytest.raises(DumpError, match="of_tomorrow"):
        written(state(**buckets), tmp_path / "file")

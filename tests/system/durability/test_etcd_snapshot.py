"""A real etcd snapshot is read as etcdctl reads it, and a member restored from it looks the same to clients.

Covers bolt.py and etcd_database.py in trimaran_snapshot: any input is either read or raises a declared error.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from struct import Struct
from typing import Any

import pytest
from click.testing import CliRunner, Result
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from tests.servers import etcd, require_tool, running, trimaran
from tests.system.durability.etcd_files import EtcdFiles, etcdctl, etcdctl_status, observe, save_etcd_files
from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.client import open_node_blocking
from trimaran.state.dump import DumpError
from trimaran.state.machine import Machine
from trimaran_cli import main
from trimaran_client import connect_blocking
from trimaran_memory import MemoryState
from trimaran_snapshot import bolt, etcd_database
from trimaran_snapshot.bolt import BoltError, BoltFile

EXAMPLES = int(os.environ.get("TRIMARAN_FUZZ_EXAMPLES", "150"))
PAGE_BYTES = 4096
PAGE = Struct("<QHHI")  # id, kind, elements, pages that follow
BRANCH, LEAF = 1, 2
fuzz = settings(max_examples=EXAMPLES, deadline=None, suppress_health_check=[HealthCheck.too_slow])


@pytest.fixture(scope="module")
def files(tmp_path_factory: pytest.TempPathFactory) -> EtcdFiles:
    require_tool("etcd")
    return save_etcd_files(tmp_path_factory.mktemp("etcd-files"))


@pytest.fixture(scope="module")
def content(files: EtcdFiles) -> bytes:
    """The database without the hash at its end."""
    return files.snapshot.read_bytes()[:-32]


def run(*arguments: str | Path) -> Result:
    return CliRunner().invoke(main, ["snapshot", *map(str, arguments)])


def opened(data: bytes) -> BoltFile:
    return BoltFile(lambda offset, size: data[offset : offset + size], len(data))


# -- the contents, and a restore from them


@pytest.mark.parametrize("which", ["snapshot", "database"])
def test_status_of_an_etcd_snapshot_matches_etcdctl(which: str, files: EtcdFiles) -> None:
    file: Path = getattr(files, which)
    result = run("status", file, "-w", "json")
    assert result.exit_code == 0, result.output
    assert json.loads(result.output) == {"version": ""} | etcdctl_status(file)


def test_status_of_an_empty_etcd_snapshot_matches_etcdctl(tmp_path: Path) -> None:
    """Its buckets are stored inline in the page that names them, and are almost empty."""
    require_tool("etcd")
    with running(etcd(tmp_path)):
        pass
    file = tmp_path / "data" / "member" / "snap" / "db"
    assert json.loads(run("status", file, "-w", "json").output) == {"version": ""} | etcdctl_status(file)


def test_member_restored_from_an_etcd_snapshot_has_the_same_state(files: EtcdFiles, disk: Path) -> None:
    """The same keys at every revision, the same hash, leases with their keys, users, roles and passwords."""
    result = run("restore", files.snapshot, "--data-dir", disk / "data")
    assert result.exit_code == 0, result.output
    assert f"revision {files.seen['now']['header']['revision']}" in result.output
    checked = CliRunner().invoke(main, ["check", str(disk / "data")])
    assert checked.exit_code == 0, checked.output
    with running(trimaran(disk)) as server:
        assert observe(server.url) == files.seen


def test_snapshot_compacted_at_a_delete_is_valid_and_keeps_its_revision(disk: Path) -> None:
    """Only the compaction is left of the newest revision."""
    with running(etcd(disk / "etcd")) as server:
        for command in (("put", "a", "1"), ("put", "b", "1"), ("del", "b"), ("compact", "4", "--physical")):
            etcdctl(server.url, *command)
        etcdctl(server.url, "snapshot", "save", str(disk / "snapshot"))
    result = run("restore", disk / "snapshot", "--data-dir", disk / "new")
    assert result.exit_code == 0, result.output
    assert "revision 4," in result.output
    checked = CliRunner().invoke(main, ["check", str(disk / "new")])
    assert checked.exit_code == 0, checked.output


def test_alarm_is_restored_and_can_be_disarmed(disk: Path) -> None:
    """As after etcd's own restore, the alarm keeps the id of the member that raised it."""
    raise_it = pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, alarm=pb.AlarmType.NOSPACE, memberID=4711)
    with running(etcd(disk / "etcd")) as server:
        etcdctl(server.url, "put", "k", "v")
        with connect_blocking(server.url) as client:
            alarm = partial(client._inner.backend.call, "/etcdserverpb.Maintenance/Alarm")
            client._portal.submit(alarm, raise_it.SerializeToString()).result()
            expected = client.maintenance.alarms()
            assert [alarm.member_id for alarm in expected] == [4711]
        etcdctl(server.url, "snapshot", "save", str(disk / "snapshot"))
    assert run("restore", disk / "snapshot", "--data-dir", disk / "new").exit_code == 0
    with open_node_blocking(data_dir=disk / "new", auto_disarm_nospace=False) as client:
        assert client.maintenance.alarms() == expected
        with pytest.raises(errors.NoSpace):
            client.put("k", b"w")
        assert client.maintenance.disarm_all() == expected
        client.put("k", b"w")


def test_database_from_a_data_directory_needs_skip_hash_check(files: EtcdFiles, disk: Path) -> None:
    refused = run("restore", files.database, "--data-dir", disk / "new")
    assert refused.exit_code == 1
    assert "--skip-hash-check" in refused.output
    taken = run("restore", files.database, "--data-dir", disk / "new", "--skip-hash-check")
    assert taken.exit_code == 0, taken.output
    assert CliRunner().invoke(main, ["check", str(disk / "new")]).exit_code == 0


def test_corrupt_etcd_snapshot_is_rejected_and_leaves_no_data(files: EtcdFiles, disk: Path) -> None:
    data = files.snapshot.read_bytes()
    for wrong in (data[:700], data[:-1], data[:-1] + bytes([data[-1] ^ 1]), data[:9000] + b"?" + data[9001:]):
        (disk / "wrong.db").write_bytes(wrong)
        result = run("restore", disk / "wrong.db", "--data-dir", disk / "new")
        assert result.exit_code == 1
        assert result.output.startswith("Error: ")
        assert {path.name for path in disk.iterdir()} == {"wrong.db", ".new.incomplete-restore"}
    for cut in (0, 15, 4096, len(data) // 2):
        (disk / "wrong.db").write_bytes(data[:cut])
        for command in (("status",), ("restore", "--skip-hash-check", "--data-dir", str(disk / "new"))):
            result = run(command[0], disk / "wrong.db", *command[1:])
            assert result.exit_code == 1
            assert result.output.startswith("Error: ")


# -- damage to the file itself


def pages(data: bytes, kind: int) -> Iterator[int]:
    """Numbers of the undamaged pages of a kind."""
    for page in range(2, len(data) // PAGE_BYTES):
        own, found, elements, _ = PAGE.unpack_from(data, page * PAGE_BYTES)
        if own == page and found == kind and elements:
            yield page


def root_of_keys(data: bytes) -> int:
    """A branch page that is in use; others may be left over from earlier transactions."""
    root = opened(data)._roots[b"key"][0]
    assert root in pages(data, BRANCH)
    return root


def changed(data: bytes, at: int, new: bytes) -> bytes:
    return data[:at] + new + data[at + len(new) :]


def everything(data: bytes) -> list[tuple[bytes, bytes, bytes]]:
    database = opened(data)
    return [(bucket, *pair) for bucket in database.buckets for pair in database.pairs(bucket)]


def test_file_under_test_has_every_kind_of_page(content: bytes) -> None:
    """Otherwise the tests below would check less than their names say."""
    leaves = list(pages(content, LEAF))
    assert root_of_keys(content)
    assert any(PAGE.unpack_from(content, page * PAGE_BYTES)[3] for page in leaves), "a page with overflow pages"
    assert len(opened(content).buckets) == 10, "more buckets than pages for them: most are inline"


def test_page_cycle_is_an_error(content: bytes) -> None:
    branch = root_of_keys(content)
    first_child = branch * PAGE_BYTES + PAGE.size + 8
    with pytest.raises(BoltError, match="referenced twice"):
        everything(changed(content, first_child, branch.to_bytes(8, "little")))


def test_dangling_branch_is_an_error(content: bytes) -> None:
    branch = root_of_keys(content)
    for nowhere in (0, 1, 2**63, len(content) // PAGE_BYTES):
        with pytest.raises(BoltError, match=f"page {nowhere} is referenced"):
            everything(changed(content, branch * PAGE_BYTES + PAGE.size + 8, nowhere.to_bytes(8, "little")))


def test_overlapping_elements_are_an_error() -> None:
    """Otherwise a small file could fill the memory when it is read."""
    element = Struct("<IIII")  # flags, offset from this element, key bytes, value bytes
    keys, data = element.pack(0, 32, 1, 5) + element.pack(0, 18, 1, 1), b"azzzzzb!"
    page = PAGE.pack(0, LEAF, 2, 0) + keys + data
    with pytest.raises(BoltError, match="element 1 has flags 0x0 and spans 50 to 52"):
        list(bolt._leaf_elements(0, page))
    apart = PAGE.pack(0, LEAF, 2, 0) + element.pack(0, 32, 1, 5) + element.pack(0, 22, 1, 1) + data
    assert list(bolt._leaf_elements(0, apart)) == [(b"a", b"zzzzz", False), (b"b", b"!", False)]


def test_older_meta_page_is_used_if_the_newer_is_torn(content: bytes) -> None:
    """In a snapshot both meta pages have the same state; bbolt uses the undamaged one."""
    whole = everything(content)
    for meta in (0, 1):
        assert everything(changed(content, meta * PAGE_BYTES + 40, b"torn")) == whole
    both = changed(changed(content, 40, b"torn"), PAGE_BYTES + 40, b"torn")
    with pytest.raises(BoltError, match="checksum"):
        opened(both)


def test_newer_version_and_foreign_file_are_identified(content: bytes) -> None:
    with pytest.raises(BoltError, match="not a bbolt file"):
        opened(bytes(len(content)))
    with pytest.raises(BoltError, match="version 3"):
        opened(changed(content[:PAGE_BYTES], 20, (3).to_bytes(4, "little")))


def mutations() -> st.SearchStrategy[tuple[int, int, bytes]]:
    """(page, offset, bytes): mostly in headers and elements, because only the SHA-256 can find damage to a value."""
    numbers = st.sampled_from([0, 1, 2, 3, 16, 17, 4095, 4096, 65535, 2**31, 2**32 - 1]).map(
        lambda number: number.to_bytes(4, "little")
    )
    news = st.one_of(st.binary(min_size=1, max_size=24), numbers, st.just(bytes(PAGE_BYTES)))
    return st.tuples(st.integers(0, 10_000), st.one_of(st.integers(0, 255), st.integers(0, PAGE_BYTES)), news)


def mutated(data: bytes, mutation: tuple[int, int, bytes]) -> bytes:
    page, offset, new = mutation
    return changed(data, page % (len(data) // PAGE_BYTES) * PAGE_BYTES + offset, new)[: len(data)]


def with_checksums(data: bytes) -> bytes:
    """Correct the checksums of the meta pages, so that the reader continues to the pages after them."""
    for meta in (16, PAGE_BYTES + 16):
        data = changed(data, meta + 56, bolt.fnv_1a(data[meta : meta + 56]).to_bytes(8, "little"))
    return data


@fuzz
@given(mutations=st.lists(mutations(), min_size=1, max_size=4), cut=st.one_of(st.none(), st.integers(0, 1 << 20)))
def test_arbitrary_bytes_are_read_or_raise_a_declared_error(
    mutations: list[tuple[int, int, bytes]], cut: int | None, content: bytes
) -> None:
    data = content
    for mutation in mutations:
        data = mutated(data, mutation)
    data = with_checksums(data)[: None if cut is None else cut % len(data)]
    read_in_full(data)


def read_in_full(data: bytes) -> None:
    try:
        database = opened(data)
        for bucket in database.buckets:
            keys = [key for key, _ in database.pairs(bucket)]
            assert keys == sorted(set(keys))
            size = sum(len(key) + len(value) for key, value in database.pairs(bucket))
            assert size <= len(data), "more bytes were read than the file has"
    except BoltError as error:
        assert str(error)
        return
    try:
        _, records = etcd_database.read_parts(database)
        places = [(record.main, record.sub) for record in records]
    except (DumpError, BoltError) as error:
        assert str(error)
        return
    assert places == sorted(set(places))


@fuzz
@given(data=st.binary(max_size=600))
def test_short_input_raises_a_declared_error(data: bytes) -> None:
    with pytest.raises(BoltError):
        opened(data)


# -- the contents of buckets, as another etcd or a faulty tool might have written them


class Database:
    """Key-value pairs with the interface of a BoltFile. The compiled reader takes only the real class."""

    def __init__(self, **buckets: dict[bytes, bytes]) -> None:
        self._held = {name.encode(): held for name, held in buckets.items()}
        self.buckets = tuple(self._held)

    def pairs(self, bucket: bytes) -> Iterator[tuple[bytes, bytes]]:
        yield from sorted(self._held.get(bucket, {}).items())


def revision(main: int, sub: int = 0, mark: bytes = b"") -> bytes:
    return main.to_bytes(8, "big") + b"_" + sub.to_bytes(8, "big") + mark


PUT = b"\x0a\x01k\x10\x02\x18\x02\x20\x01\x2a\x01v"  # key k, created and changed at 2, version 1, value v
LEASED = PUT + b"\x30\x07"
LEASE_7 = {(7).to_bytes(8, "big"): b"\x08\x07\x10\x3c"}


def read(**buckets: dict[bytes, bytes]) -> tuple[dict[str, Any], list[Any]]:
    pairs, records = etcd_database.read_parts(Database(**buckets))  # type: ignore[arg-type]
    return pairs, list(records)


@pytest.mark.source
def test_valid_buckets_are_read() -> None:
    deleted = {revision(3, 0, b"t"): b"\x0a\x01k"}
    pairs, records = read(key={revision(2): LEASED, **deleted}, lease=LEASE_7, test={b"anything": b""})
    assert [(record.main, record.key, record.lease, record.tombstone) for record in records] == [
        (2, b"k", 7, False),
        (3, b"k", 0, True),
    ]
    assert pairs == {"leases": [((7).to_bytes(8, "big"), (60).to_bytes(8, "big") + bytes(8))]}


@pytest.mark.parametrize(
    ("buckets", "said"),
    [
        ({"key": {revision(2): LEASED}}, "has lease 7, which does not exist"),
        ({"key": {b"k": PUT}}, "is not a revision"),
        ({"key": {revision(2)[:8] + b"-" + bytes(8): PUT}}, "is not a revision"),
        ({"key": {revision(2, 0, b"x"): PUT}}, "is not a revision"),
        ({"key": {revision(1 << 63): PUT}}, "is not a revision"),
        ({"key": {revision(3): PUT}}, "modified at 2"),
        ({"key": {revision(2): b""}}, "without a key"),
        ({"key": {revision(2): PUT[:-1]}}, "key 0000"),
        ({"key": {revision(2): PUT, revision(2, 0, b"t"): PUT}}, "exists twice"),
        ({"lease": {b"short": b""}}, "bucket 'lease'"),
        ({"lease": {(8).to_bytes(8, "big"): b"\x08\x07\x10\x3c"}}, "lease 7 of 60 s"),
        ({"lease": {(7).to_bytes(8, "big"): b"\x08\x07\x10\x00"}}, "lease 7 of 0 s"),
        ({"lease": {(7).to_bytes(8, "big"): b"\x08\x07\x10"}}, "bucket 'lease'"),
        ({"lease": {(7).to_bytes(8, "big"): b"\x08\x07\x10\x3c\x20\x01"}}, "tag 0x20"),
        ({"meta": {b"finishedCompactRev": b"40"}}, "is not a revision"),
        ({"auth": {b"authRevision": b"40"}}, "2 bytes instead of 8"),
        ({"auth": {b"authEnabled": b"\1"}}, "root does not have the role root"),
        ({"authUsers": {b"ann": b"\x0a\x03bob"}}, "user b'bob'"),
        ({"authUsers": {b"\xff": b"\x0a\x01\xff"}}, "not text"),
        ({"authUsers": {b"ann": b"\x0a\x03ann\x1a\x01r"}}, "roles that do not exist: r"),
        ({"authRoles": {b"r": b"\x0a\x01s"}}, "role b's'"),
        ({"alarm": {b"\xff": b""}}, "bucket 'alarm'"),
        ({"of_tomorrow": {b"k": b"v"}}, "bucket b'of_tomorrow'"),
    ],
)
@pytest.mark.source
def test_unconvertible_data_is_reported(buckets: dict[str, dict[bytes, bytes]], said: str) -> None:
    with pytest.raises(DumpError, match=said):
        read(**buckets)


def buckets_of_bytes() -> st.SearchStrategy[dict[str, dict[bytes, bytes]]]:
    keys = st.one_of(
        st.binary(max_size=20),
        st.builds(revision, st.integers(0, 2**64 - 1), st.integers(0, 3), st.sampled_from([b"", b"t"])),
        st.sampled_from([b"authEnabled", b"authRevision", b"finishedCompactRev", (7).to_bytes(8, "big"), b"k"]),
    )
    values = st.one_of(
        st.binary(max_size=30),
        st.sampled_from([PUT, LEASED, b"\x08\x07\x10\x3c", b"\x0a\x01k", b"\1"]),
        st.builds(lambda at, byte: changed(LEASED, at, bytes([byte])), st.integers(0, 15), st.integers(0, 255)),
    )
    names = ["key", "meta", "lease", "alarm", "auth", "authUsers", "authRoles", "members", "other"]
    return st.dictionaries(st.sampled_from(names), st.dictionaries(keys, values, max_size=4), max_size=4)


@pytest.mark.source
@fuzz
@given(buckets=buckets_of_bytes())
def test_arbitrary_buckets_give_a_startable_state_or_a_declared_error(
    buckets: dict[str, dict[bytes, bytes]],
) -> None:
    try:
        pairs, records = read(**buckets)
    except DumpError as error:
        assert str(error)
        return
    state = MemoryState()
    state.install(pairs, records)
    machine = Machine(state)
    for _ in machine.load_slices():
        pass
    assert machine.store.revision >= max([record.main for record in records], default=1)

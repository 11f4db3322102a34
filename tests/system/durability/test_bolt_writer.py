"""The files that our bbolt writer writes can be read by our reader, and bbolt's own check finds no fault.

Covers trimaran_snapshot/bolt_writer.py.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from tests.system.durability.bolt_files import Buckets, assembled, pieces
from trimaran_snapshot.bolt import BRANCH_KIND, PAGE_HEADER, BoltError, BoltFile
from trimaran_snapshot.bolt_writer import KEY_BYTES_MAX, PAGE_BYTES, BoltWriter

EXAMPLES = int(os.environ.get("TRIMARAN_FUZZ_EXAMPLES", "150"))


def opened(data: bytes) -> BoltFile:
    return BoltFile(lambda offset, size: data[offset : offset + size], len(data))


def held(data: bytes) -> Buckets:
    database = opened(data)
    return {name: dict(database.pairs(name)) for name in database.buckets}


def height(data: bytes, bucket: bytes) -> int:
    """The number of branch levels above the leaves."""
    page, found = opened(data)._roots[bucket][0], 0
    while PAGE_HEADER.unpack_from(data, page * PAGE_BYTES)[1] == BRANCH_KIND:
        page = int.from_bytes(data[page * PAGE_BYTES + 24 : page * PAGE_BYTES + 32], "little")
        found += 1
    return found


def many(count: int, value: bytes = b"v") -> dict[bytes, bytes]:
    return {n.to_bytes(8, "big") + b"_" + bytes(8): value for n in range(count)}


#: Different shapes: empty, inline, just too large for that, one page, more pages, overflow, three levels, long keys.
SHAPES: dict[str, Buckets] = {
    "nothing": {},
    "empty buckets": {b"a": {}, b"b": {}},
    "inline": {b"a": {b"k": b"v"}},
    "the largest inline": {b"a": {b"k": bytes(PAGE_BYTES // 4 - 16 - 16 - 1)}},
    "the smallest that is not": {b"a": {b"k": bytes(PAGE_BYTES // 4 - 16 - 16)}},
    "one full page": {b"a": {b"k": bytes(PAGE_BYTES - 16 - 16 - 1)}},
    "one byte too many": {b"a": {b"k": bytes(PAGE_BYTES - 16 - 16)}},
    "one more pair": {b"a": {b"k": bytes(PAGE_BYTES - 16 - 16 - 1), b"l": b""}},
    "large values": {b"a": {b"%d" % n: bytes([n]) * 70_000 for n in range(9)}},
    "many": {b"key": many(30_000)},
    "three levels": {b"key": many(20_000, bytes(300)), b"lease": many(40)},
    "long keys": {b"a": {b"%03d" % n + bytes(KEY_BYTES_MAX - 3): b"" for n in range(12)}},
    "many buckets": {b"bucket %04d" % n: many(n % 40) for n in range(300)},
    "long names": {b"%02d" % n + bytes(3000): {b"k": b"v"} for n in range(9)},
    "no values": {b"alarm": many(500, b"")},
}


@pytest.mark.parametrize("shape", SHAPES)
def test_every_tree_shape_round_trips(shape: str) -> None:
    assert held(assembled(pieces(SHAPES[shape]))) == SHAPES[shape]


def test_fixtures_have_the_shapes_they_are_named_after() -> None:
    """Otherwise the tests above would check less than their names say."""
    data = {shape: assembled(pieces(buckets)) for shape, buckets in SHAPES.items()}
    assert opened(data["the largest inline"])._roots[b"a"][0] == 0
    assert opened(data["the smallest that is not"])._roots[b"a"][0] != 0
    assert len(data["one byte too many"]) == len(data["one full page"]) + PAGE_BYTES
    assert height(data["one more pair"], b"a") == 1
    assert height(data["three levels"], b"key") == 2
    assert height(data["long keys"], b"a") >= 1


@pytest.mark.long
@pytest.mark.parametrize("count", [*range(99, 110), *range(12_350, 12_380)])
def test_branch_never_has_a_single_child(count: int) -> None:
    """Counts near those that fill a level: bbolt treats a branch with one child as a tree that needs a repair."""
    data = assembled(pieces({b"key": many(count, bytes(3900))}))
    for page in range(2, len(data) // PAGE_BYTES):
        own, kind, elements, _ = PAGE_HEADER.unpack_from(data, page * PAGE_BYTES)
        if own == page and kind == BRANCH_KIND:
            assert elements >= 2
    assert len(dict(opened(data).pairs(b"key"))) == count


@pytest.mark.parametrize("shape", SHAPES)
def test_bbolt_check_passes(shape: str, tmp_path: Path) -> None:
    """`go install go.etcd.io/bbolt/cmd/bbolt@latest`. `etcdctl snapshot status` checks snapshots like this."""
    bbolt = os.environ.get("TRIMARAN_BBOLT") or shutil.which("bbolt")
    if bbolt is None:
        pytest.skip(
            "bbolt's command is not installed (TRIMARAN_BBOLT names it); etcdctl's check runs in test_to_etcd.py"
        )
    (tmp_path / "file.db").write_bytes(assembled(pieces(SHAPES[shape])))
    done = subprocess.run([bbolt, "check", str(tmp_path / "file.db")], capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stdout) == (0, "OK\n"), done.stdout + done.stderr


keys = st.binary(min_size=1, max_size=40)
values = st.one_of(st.binary(max_size=60), st.integers(0, 20_000).map(bytes))


@pytest.mark.long
@settings(max_examples=EXAMPLES, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(buckets=st.dictionaries(keys, st.dictionaries(keys, values, max_size=60), max_size=12))
def test_arbitrary_buckets_round_trip(buckets: Buckets) -> None:
    assert held(assembled(pieces(buckets))) == buckets


@settings(max_examples=EXAMPLES // 5, deadline=None)
@given(sizes=st.lists(st.tuples(st.integers(8, 2_000), st.integers(0, 6_000)), max_size=400))
def test_pairs_of_any_size_round_trip(sizes: list[tuple[int, int]]) -> None:
    pairs = {n.to_bytes(8, "big") + bytes(key - 8): bytes(value) for n, (key, value) in enumerate(sizes)}
    assert held(assembled(pieces({b"b": pairs}))) == {b"b": pairs}


@pytest.mark.parametrize(
    "pairs",
    [
        [(b"", b"")],
        [(b"b", b""), (b"a", b"")],
        [(b"a", b""), (b"a", b"")],
        [(bytes(KEY_BYTES_MAX + 1), b"")],
    ],
)
def test_pairs_that_bbolt_cannot_store_are_an_error(pairs: list[Any]) -> None:
    with pytest.raises(BoltError, match="keys ascend"):
        list(BoltWriter().bucket(b"a", pairs))


def test_bucket_is_written_once() -> None:
    writer = BoltWriter()
    list(writer.bucket(b"a", ()))
    with pytest.raises(BoltError, match="is empty or used twice"):
        list(writer.bucket(b"a", ()))


def test_memory_does_not_grow_with_the_file() -> None:
    """At most one page of each level is in memory: here two of branches and one of leaves."""
    from trimaran_snapshot.bolt_writer import _Tree

    tree = _Tree(BoltWriter())
    most = pages = 0
    for _ in tree.load((n.to_bytes(8, "big"), bytes(990), 0) for n in range(100_000)):
        pages += 1
        most = max(most, len(tree._leaf) + sum(len(branch.children) for branch in tree._branches))
    assert pages > 25_000
    assert most < 3 * PAGE_BYTES // 24 + 8

"""Namespaces: a namespace behaves as a store of its own, and does not touch keys outside."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from random import Random
from typing import Any

import pytest

from tests.lib.client.ends import End
from trimaran.api import errors
from trimaran.api.errors import ApiError
from trimaran.api.keyrange import prefix_end
from trimaran_client import (
    Client,
    Compare,
    Delete,
    DeleteResult,
    EventKind,
    Get,
    Key,
    KeyValue,
    Op,
    Put,
    PutResult,
    RangePage,
    Txn,
    TxnResult,
)
from trimaran_client.keys.namespace import Prefix

pytestmark = pytest.mark.anyio

NAMES = (b"\0", b"a", b"a\0", b"a/b", b"b", b"\xff", b"\xff\xff")
#: Ends of prefixes for which the end of the range is computed in different ways.
EDGES = (b"p", b"p/", b"p\xff")


async def test_prefix_is_added_to_requests_and_removed_from_results(end: End) -> None:
    async with end.connect() as client:
        inside = client.namespace(end.key("app/"))
        await inside.put("k", b"v")
        found = await client.get(end.key("app/k"))
        assert found is not None
        assert await inside.get("k") == found._replace(key=b"k")
        result = await inside.put("k", b"w", prev_kv=True)
        assert result.prev_kv is not None
        assert (result.prev_kv.key, result.prev_kv.value) == (b"k", b"v")
        deleted = await inside.delete("k", prev_kv=True)
        assert [(kv.key, kv.value) for kv in deleted.prev_kvs] == [(b"k", b"w")]


async def test_open_ended_ranges_stop_at_the_end_of_the_prefix(end: End) -> None:
    async with end.connect() as client:
        inside = client.namespace(end.key("m/"))
        before, after = end.key("m."), end.key("m0")
        await client.put(before, b"")
        await client.put(after, b"")
        await inside.put("a", b"")
        await inside.put("z", b"")
        assert [kv.key for kv in await inside.get_range("", None)] == [b"a", b"z"]
        assert [kv.key for kv in await inside.get_prefix("")] == [b"a", b"z"]
        assert [kv.key async for kv in inside.scan("", page_size=1)] == [b"a", b"z"]
        assert (await inside.delete_range("b", None)).deleted == 1
        assert (await inside.delete_prefix("")).deleted == 1
        assert await client.get(before) is not None
        assert await client.get(after) is not None


async def test_empty_key_is_rejected_and_not_treated_as_the_prefix(end: End) -> None:
    async with end.connect() as client:
        prefix = end.key("p")
        await client.put(prefix, b"the prefix itself is outside: inside it had no name")
        inside = client.namespace(prefix)
        calls = [
            inside.get(""),
            inside.get("", serializable=True),
            inside.put("", b""),
            inside.delete(""),
            inside.request(Get("", "b")),
            inside.txn(compare=[Key("").version > 0]),
            inside.txn(success=[Txn(success=(Delete(""),))]),
        ]
        for call in calls:
            with pytest.raises(errors.EmptyKey):
                await call
        assert (await inside.get_prefix("")).kvs == ()
        assert await client.get(prefix) is not None


async def test_nested_transactions_stay_inside_the_namespace(end: End) -> None:
    async with end.connect() as client:
        inside = client.namespace(end.key("t/"))
        await client.put("k" + end.key(), b"outside")
        await inside.put("k", b"v")
        result = await inside.txn(
            compare=[Key("k").value == b"v", Key.prefix("").version == 1, Key("missing").missing],
            success=[Put("new", b"1", prev_kv=True), Txn(success=(Get.prefix(""), Delete("k", prev_kv=True)))],
        )
        assert result.succeeded
        nested = result.results[1]
        assert isinstance(nested, TxnResult)
        page, deleted = nested.results
        assert isinstance(page, RangePage)
        assert isinstance(deleted, DeleteResult)
        assert [kv.key for kv in page] == [b"k", b"new"]
        assert [kv.key for kv in deleted.prev_kvs] == [b"k"]
        assert [kv.key for kv in await inside.get_prefix("")] == [b"new"]


async def test_watches_see_only_keys_inside_without_the_prefix(end: End) -> None:
    async with end.connect() as client:
        inside = client.namespace(end.key("w/"))
        async with inside.watch_range("", None, prev_kv=True) as watch:
            await client.put(end.key("w0"), b"past the end")
            await client.put(end.key("w/a"), b"1")
            await inside.delete("a")
            put, deleted = await anext(watch), await anext(watch)
            assert (put.kind, put.kv.key, put.kv.value) == (EventKind.PUT, b"a", b"1")
            assert (deleted.kind, deleted.kv.key) == (EventKind.DELETE, b"a")
            assert deleted.prev_kv == put.kv


async def test_lease_lists_only_keys_inside_the_namespace(end: End) -> None:
    async with end.connect() as client:
        inside = client.namespace(end.key("l/"))
        async with inside.lease(60) as lease:
            await inside.put("k", b"", lease=lease.id)
            await client.put(end.key("other"), b"", lease=lease.id)
            assert (await inside.lease_time_to_live(lease.id, keys=True)).keys == (b"k",)
        assert await inside.get("k") is None


async def test_namespaces_nest(end: End) -> None:
    async with end.connect() as client:
        inner = client.namespace(end.key("a/")).namespace("b/")
        await inner.put("k", b"v")
        assert await client.get(end.key("a/b/k")) is not None
        assert [kv.key for kv in await inner.get_range("", None)] == [b"k"]
        async with inner.watch("k") as watch:
            await inner.delete("k")
            assert (await anext(watch)).kv.key == b"k"


async def test_namespace_keeps_its_prefix_under_other_options(end: End) -> None:
    async with end.connect() as client:
        inside = client.namespace(end.key("o/")).using(timeout_s=30.0)
        await inside.put("k", b"v")
        assert await client.get(end.key("o/k")) is not None


@pytest.mark.parametrize("seed", range(4))
async def test_namespaced_store_behaves_as_a_plain_one(end: End, seed: int) -> None:
    """Run the same random operations on both, and compare. Revisions differ, so they are compared by their order.

    The plain store uses keys with another prefix, which the test adds to its requests by hand. Keys just outside both
    ranges must not change.
    """
    random = Random(seed)
    async with end.connect() as client:
        prefix = end.key().encode() + random.choice(EDGES)
        plain_prefix = end.key("store/").encode()
        stranger = Prefix(plain_prefix)
        inside = client.namespace(prefix)
        outside = [prefix, prefix[:-1], prefix_end(prefix), end.key("zz").encode()]
        for key in outside:
            await client.put(key, b"outside")
        before = [await client.get(key) for key in outside]
        alike = _Alike()
        for _ in range(60):
            op = _operation(random)
            other = await _outcome(client, _by_hand(op, plain_prefix))
            mine = await _outcome(inside, op)
            assert alike.second(mine) == alike.first(_stripped(other, stranger)), op
        assert [await client.get(key) for key in outside] == before


async def _outcome(client: Client, op: Op) -> Any:
    backend = client.backend
    try:
        if isinstance(op, Put):
            return await backend.put(op)
        if isinstance(op, Get):
            return await backend.range(op)
        if isinstance(op, Delete):
            return await backend.delete(op)
        return await backend.txn(op)
    except ApiError as error:
        return type(error)


def _operation(random: Random, depth: int = 0) -> Op:
    choice = random.randrange(4 if depth < 2 else 3)
    key = random.choice(NAMES)
    end = random.choice((None, None, b"\0", *NAMES))
    if choice == 0:
        return Put(key, b"%d" % random.randrange(3), prev_kv=random.random() < 0.5)
    if choice == 1:
        return Get(key, end, limit=random.randrange(3), order=random.choice(("ascend", "descend")))
    if choice == 2:
        return Delete(key, end, prev_kv=random.random() < 0.5)
    compare = [_comparison(random) for _ in range(random.randrange(3))]
    branches = [tuple(_operation(random, depth + 1) for _ in range(random.randrange(3))) for _ in range(2)]
    return Txn(tuple(compare), *branches)


def _comparison(random: Random) -> Compare:
    key = Key(random.choice(NAMES), random.choice((None, b"\0", *NAMES)))
    return random.choice(
        (key.version == random.randrange(3), key.value == b"%d" % random.randrange(3), key.exists, key.missing)
    )


def _by_hand(op: Op, prefix: bytes) -> Op:
    """The same operation on keys with `prefix`, which ends in "/"; so the range of all its keys ends with "0" there."""
    if isinstance(op, Put):
        return op._replace(key=prefix + _bytes(op.key))
    if isinstance(op, Txn):
        compare = [replace(each, **_bounds(each.key, each.end, prefix)) for each in op.compare]
        return Txn(tuple(compare), _all(op.success, prefix), _all(op.failure, prefix))
    if isinstance(op, Get):
        return replace(op, **_bounds(op.key, op.end, prefix))
    return replace(op, **_bounds(op.key, op.end, prefix))


def _all(ops: Sequence[Op], prefix: bytes) -> tuple[Op, ...]:
    return tuple(_by_hand(op, prefix) for op in ops)


def _bounds(key: str | bytes, end: str | bytes | None, prefix: bytes) -> dict[str, Any]:
    high = None if end is None else prefix[:-1] + b"0" if end == b"\0" else prefix + _bytes(end)
    return {"key": prefix + _bytes(key), "end": high}


def _bytes(key: str | bytes) -> bytes:
    assert isinstance(key, bytes)
    return key


def _stripped(outcome: Any, prefix: Prefix) -> Any:
    return outcome if isinstance(outcome, type) else prefix.result(outcome)


class _Alike:
    """Replaces each store's revisions by their order: 1 for the first one seen, 2 for the second."""

    def __init__(self) -> None:
        self._seen: tuple[dict[int, int], dict[int, int]] = ({0: 0}, {0: 0})

    def first(self, outcome: Any) -> Any:
        return self._named(outcome, self._seen[0])

    def second(self, outcome: Any) -> Any:
        return self._named(outcome, self._seen[1])

    def _named(self, outcome: Any, seen: dict[int, int]) -> Any:
        if isinstance(outcome, type):
            return outcome
        if isinstance(outcome, PutResult):
            return (self._kv(outcome.prev_kv, seen),)
        if isinstance(outcome, RangePage):
            return tuple(self._kv(kv, seen) for kv in outcome.kvs), outcome.count, outcome.more
        if isinstance(outcome, DeleteResult):
            return outcome.deleted, tuple(self._kv(kv, seen) for kv in outcome.prev_kvs)
        return outcome.succeeded, tuple(self._named(each, seen) for each in outcome.results)

    def _kv(self, kv: KeyValue | None, seen: dict[int, int]) -> Any:
        if kv is None:
            return None
        create, mod = (seen.setdefault(number, len(seen)) for number in (kv.create_revision, kv.mod_revision))
        return kv._replace(create_revision=create, mod_revision=mod)

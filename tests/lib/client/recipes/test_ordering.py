"""Ordered reads: no read may miss state that an earlier read returned."""

from __future__ import annotations

from collections import Counter

import pytest

from tests.lib.client.ends import End
from trimaran.api import errors
from trimaran.api.errors import ApiError
from trimaran_client import Backend, Client, Get, Key, Put, RangePage, TxnResult
from trimaran_client.data.requests import Op, Txn, encode_key
from trimaran_client.data.values import OpResult
from trimaran_client.recipes.ordering import ROUNDS, OrderingViolation, ordered

pytestmark = pytest.mark.anyio


class Members(Backend):
    """Members by URL, each at its own revision, or failing. A request that names no member goes to `next`."""

    def __init__(self, **members: int | ApiError) -> None:
        self.members = members
        self.next = next(iter(members))
        self.asked: Counter[str] = Counter()
        self.keys: list[bytes] = []

    @property
    def client(self) -> Client:
        return Client(self)

    @property
    def endpoints(self) -> tuple[str, ...]:
        return tuple(self.members)

    def _respond(self, name: str) -> int:
        self.asked[name] += 1
        response = self.members[name]
        if isinstance(response, ApiError):
            raise response
        return response

    async def do(self, op: Op, *, endpoint: str | None = None) -> OpResult:
        revision = self._respond(endpoint or self.next)
        if isinstance(op, Txn):
            return TxnResult(revision, succeeded=True)
        assert isinstance(op, Get)
        if endpoint is not None:
            self.keys.append(encode_key(op.key))
        return RangePage(revision, (), 0)


async def test_stale_read_is_retried_at_other_endpoints() -> None:
    members = Members(a=9, b=5, c=7)
    client = ordered(members.client)
    await client.get("k", serializable=True)
    members.next = "b"
    members.members["a"] = errors.Stopped()
    members.members["c"] = 11
    assert (await client.get_range("k", None, serializable=True)).revision == 11
    assert members.asked == {"a": 2, "b": 2, "c": 1}


async def test_read_fails_if_every_endpoint_is_stale() -> None:
    members = Members(a=9, b=5)
    client = ordered(members.client)
    await client.get("k", serializable=True)
    members.next, members.members["a"] = "b", 6
    with pytest.raises(OrderingViolation) as caught:
        await client.get("k", serializable=True)
    assert (caught.value.seen, caught.value.answered, caught.value.retry_safe) == (9, 6, True)
    assert members.asked == {"a": 1 + ROUNDS, "b": 1 + ROUNDS}
    with pytest.raises(OrderingViolation):
        await client.txn(success=[Get("k", serializable=True)])


async def test_write_is_never_sent_twice() -> None:
    members = Members(a=9, b=5)
    client = ordered(members.client)
    await client.get("k")
    members.next = "b"
    with pytest.raises(OrderingViolation) as caught:
        await client.txn(compare=[Key("k").missing], success=[Txn(success=(Put("k", b""),))])
    assert not caught.value.retry_safe
    assert members.asked == {"a": 1, "b": 1}


@pytest.mark.parametrize("writes", [False, True])
async def test_cluster_rollback_is_reported_once_and_then_reads_succeed(writes: bool) -> None:
    """Serializable reads alone cannot tell a cluster that was reset from members that lag."""
    members = Members(a=9)
    client = ordered(members.client)
    await client.get("k")
    members.members["a"] = 5
    for _ in range(2):
        with pytest.raises(OrderingViolation):
            await client.get("k", serializable=True)
    with pytest.raises(OrderingViolation):
        await (client.txn(success=[Put("k", b"")]) if writes else client.get("k"))
    assert (await client.get_range("k", None, serializable=True)).revision == 5
    members.members["a"] = 4
    with pytest.raises(OrderingViolation):
        await client.get("k", serializable=True)


async def test_seen_revision_is_not_a_future_revision_on_a_lagging_member() -> None:
    members = Members(a=9, b=errors.FutureRev())
    client = ordered(members.client)
    await client.get("k")
    members.next = "b"
    assert (await client.get_range("k", None, revision=8, serializable=True)).revision == 9
    with pytest.raises(errors.FutureRev):
        await client.get_range("k", None, revision=10, serializable=True)


async def test_request_error_is_not_retried() -> None:
    members = Members(a=errors.PermissionDenied(), b=5)
    with pytest.raises(errors.PermissionDenied):
        await ordered(members.client).get("k")
    assert members.asked == {"a": 1}


async def test_namespace_below_keeps_its_prefix_when_an_endpoint_is_named() -> None:
    members = Members(a=9, b=5)
    client = ordered(members.client.namespace("app/"))
    await client.get("k", serializable=True)
    members.next = "b"
    await client.get("k", serializable=True)
    assert members.keys == [b"app/k"]


async def test_each_ordered_client_tracks_its_own_revision_across_its_views() -> None:
    members = Members(a=9, b=5)
    client = ordered(members.client)
    await client.get("k")
    members.next, members.members["a"] = "b", 5
    assert (await ordered(members.client).get_range("k", None)).revision == 5
    with pytest.raises(OrderingViolation):
        await client.get("k")


async def test_ordered_client_supports_all_client_operations(end: End) -> None:
    async with end.connect() as plain:
        client = ordered(plain)
        key = end.key("k")
        async with client.watch(key) as watch:
            put = await client.put(key, b"v")
            page = await client.request(Get(key, serializable=True))
            assert page.revision >= put.revision
            assert [kv.value for kv in page] == [b"v"]
            assert (await anext(watch)).kv.value == b"v"
            assert await client.txn(compare=[Key(key).exists], success=[Get(key)])
            assert (await client.delete(key)).deleted == 1
            assert await client.get(key) is None


async def test_rollback_is_accepted_after_a_reading_transaction_only_if_it_is_linearizable() -> None:
    members = Members(a=9)
    client = ordered(members.client)
    await client.get("k")
    members.members["a"] = 5
    for reads in ([], [Get("k", serializable=True)], [Get("k", serializable=True), Get("k")]):
        with pytest.raises(OrderingViolation):
            await client.txn(success=reads)
    assert (await client.txn(success=[Get("k")])).revision == 5


async def test_endpoint_that_is_passed_over_is_asked_last(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Members, "passed_over", {"a": "it does not respond"}, raising=False)
    members = Members(a=9, b=5, c=9)
    client = ordered(members.client.namespace("app/"))
    await client.get("k")
    members.next = "b"
    await client.get("k", serializable=True)
    assert members.asked["a"] == 1
    members.members["c"] = errors.Stopped()
    await client.get("k", serializable=True)
    assert members.asked["a"] == 2

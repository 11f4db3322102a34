"""Nodes over a shared log, in this process."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import pytest
import trio

from tests.plugins.order.memory import ThreadedLog, plugin_over
from trimaran.api import errors
from trimaran.client import EmbeddedNode, open_node
from trimaran.failures import failures_of
from trimaran.hooks.loader import Plugins
from trimaran.hooks.order import AwayError
from trimaran.runtime.base.config import NodeConfig
from trimaran.runtime.failure import NodeError
from trimaran_server.shared_log import start
from trimaran_server.shared_log.core import ATTEND_S, SnapshotPace
from trimaran_testing.recording import KeptLog

Body = Callable[[EmbeddedNode, EmbeddedNode], Awaitable[None]]


def with_two(shared: ThreadedLog, body: Body, log: KeptLog | None = None, **settings: Any) -> None:
    async def main() -> None:
        order = plugin_over(shared)
        with trio.fail_after(60):
            async with (
                open_node(name="one", order=order, log=log, **settings) as one,
                open_node(name="two", order=order, log=log, **settings) as other,
            ):
                await body(one, other)

    trio.run(main)


def count(log: KeptLog, event: str) -> int:
    return [name for name, _ in log.lines].count(event)


async def logged(log: KeptLog, event: str, times: int = 1) -> None:
    while count(log, event) < times:
        await trio.sleep(0.01)


def test_writes_on_one_member_are_watched_and_read_on_another() -> None:
    async def body(one: EmbeddedNode, other: EmbeddedNode) -> None:
        async with other.watch_prefix("k") as events:
            put = await one.put("k", b"1")
            event = await anext(aiter(events))
        assert (event.kv.value, event.revision) == (b"1", put.revision)
        found = await other.get("k")
        assert found is not None
        assert found.value == b"1"

    with_two(ThreadedLog(), body)


def test_members_join_and_leave_automatically() -> None:
    shared = ThreadedLog()

    async def body(one: EmbeddedNode, other: EmbeddedNode) -> None:
        assert {member.name for member in await one.cluster.members()} == {"one", "two"}
        with pytest.raises(errors.ApiError, match="the members of this cluster are its running processes"):
            await other.cluster.add(["http://localhost:1"])

    async def after(one: EmbeddedNode, _: EmbeddedNode) -> None:
        assert {member.name for member in await one.cluster.members()} == {"one", "two"}, "the earlier ones have left"

    with_two(shared, body)
    with_two(shared, after)


def test_a_lease_is_kept_alive_through_any_member() -> None:
    """Only the leader knows its remaining time: the other member asks it, by a message through the log."""

    async def body(one: EmbeddedNode, other: EmbeddedNode) -> None:
        lease = await one.lease_grant(30)
        for node in (one, other):
            assert await node.lease_renew(lease.id) == 30
            assert (await node.lease_time_to_live(lease.id)).granted_ttl_s == 30

    with_two(ThreadedLog(), body)


def test_stale_data_is_served_during_a_log_outage_and_the_rest_after_it() -> None:
    shared, reported = ThreadedLog(), KeptLog()

    async def body(one: EmbeddedNode, other: EmbeddedNode) -> None:
        await one.put("k", b"1")
        assert await other.get("k") is not None

        def fail() -> None:
            raise AwayError("the cable is out")

        shared.failing = fail
        async with trio.open_nursery() as nursery:
            nursery.start_soon(one.put, "k", b"2")
            found = await other.get("k", serializable=True)
            assert found is not None
            assert found.value == b"1"
            await logged(reported, "order_not_reached")
            shared.failing = lambda: None
        found = await other.get("k")
        assert found is not None
        assert found.value == b"2"

    with_two(shared, body, reported)


def test_an_interrupted_snapshot_is_retried_soon_and_a_late_member_starts_from_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """At this pace, one that was saved is followed by no other."""
    monkeypatch.setattr(start, "SharedOrder", partial(start.SharedOrder, pace=SnapshotPace(1000, 2000.0)))
    shared, reported, value = ThreadedLog(), KeptLog(), bytes(range(256)) * 5000

    def broken(*_: object) -> bool:
        raise AwayError("the cable is out")

    async def body(one: EmbeddedNode, _: EmbeddedNode) -> None:
        with monkeypatch.context() as outage:
            outage.setattr(shared.log, "save", broken)
            await one.put("large", value)
            await logged(reported, "snapshot_failed")
        assert "snapshot_saved" not in dict(reported.lines)
        await one.put("small", bytes(2000))
        await logged(reported, "snapshot_saved")
        parts: list[bytes] = []
        shared.log.load(parts.append)
        assert (len(parts), sum(map(len, parts))) == (3, dict(reported.lines)["snapshot_saved"]["bytes"])
        async with open_node(name="late", order=plugin_over(shared)) as late:
            assert (await late.get("large")).value == value

    with_two(shared, body, reported)


def test_deleted_data_leaves_the_log_long_before_as_much_is_written_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(start, "SharedOrder", partial(start.SharedOrder, pace=SnapshotPace(1000)))
    shared, reported, value = ThreadedLog(), KeptLog(), b"unwanted" * 150_000

    def stored() -> bytes:
        parts = [batch.data for batch in shared.read(0).batches]
        shared.load(parts.append)
        return b"".join(parts)

    async def body(one: EmbeddedNode, _: EmbeddedNode) -> None:
        await one.put("k", value)
        await logged(reported, "snapshot_saved")
        assert value in stored()
        put = await one.put("k", bytes(200))
        await one.compact(put.revision)
        written = 200
        while b"unwanted" in stored():
            assert written < len(value) // 4
            saved = count(reported, "snapshot_saved")
            await one.delete("x" * 10_000)  # adds to the log, but not to the state
            written += 10_000
            await logged(reported, "snapshot_saved", saved + 1)

    with_two(shared, body, reported)


def test_an_error_of_the_plugin_itself_ends_the_node() -> None:
    shared = ThreadedLog()

    async def body(one: EmbeddedNode, _: EmbeddedNode) -> None:
        def fail() -> None:
            raise TypeError("a mistake")

        shared.failing = fail
        await trio.sleep_forever()

    with pytest.raises((NodeError, BaseExceptionGroup)) as raised:
        with_two(shared, body)
    failures = failures_of(raised.value) if isinstance(raised.value, BaseExceptionGroup) else [raised.value]
    for failure in failures:
        assert isinstance(failure, NodeError)
        assert str(failure) == "the replication backend failed, so this member stops: a mistake"


def test_the_cluster_continues_after_entries_were_lost() -> None:
    """Terms restart too: the leader of an earlier term follows the log, not its own memory."""
    shared, reported = ThreadedLog(), KeptLog()

    async def body(one: EmbeddedNode, other: EmbeddedNode) -> None:
        kept = await one.put("kept", b"1")
        last = shared.log.last
        for number in range(5):
            await one.put("lost", b"%d" % number)
        async with other.watch("lost", start_revision=kept.revision + 1) as events:
            assert (await anext(aiter(events))).kv.value == b"0"
            shared.lose(shared.log.last - last)
            await logged(reported, "snapshot_installed", 2)
        for node in (one, other):
            assert await node.get("lost") is None
            assert (await node.get("kept")).value == b"1"  # type: ignore[union-attr]
        lease = await other.lease_grant(2)
        await other.put("leased", b"", lease=lease.id)
        while await one.get("leased") is not None:
            await trio.sleep(0.05)

    with_two(shared, body, reported)


def test_members_register_again_after_all_entries_were_lost() -> None:
    shared, reported = ThreadedLog(), KeptLog()

    async def body(one: EmbeddedNode, other: EmbeddedNode) -> None:
        shared.lose(shared.log.last)
        await logged(reported, "snapshot_installed", 2)
        for node in (one, other):
            while len(await node.cluster.members()) < 2:
                await trio.sleep(0.01)

    with_two(shared, body, reported)


def test_member_with_a_long_heartbeat_interval_attends_every_second() -> None:
    """The log would count it as dead in between, and give its leadership to another member."""
    given = NodeConfig(heartbeat_interval_s=10.0, election_timeout_s=50.0)
    config = start.SharedLogEngine().configure(given, Plugins(), KeptLog()).member()
    assert (config.heartbeat_s, config.election_s) == (ATTEND_S, 50.0)

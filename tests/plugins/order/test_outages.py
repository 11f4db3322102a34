"""Nodes over a shared log that is unreachable for a while, or accepts no writes."""

import trio

from tests.plugins.order.memory import ThreadedLog, plugin_over
from trimaran.client import open_node
from trimaran.hooks.order import AwayError
from trimaran_testing.recording import KeptLog

QUICK = {"heartbeat_interval": 20, "election_timeout": 200}


def unreachable(*_):
    raise AwayError("the connection was refused")


async def until(condition):
    while not condition():
        await trio.sleep(0.01)


def with_node(shared, log, body):
    async def main():
        with trio.fail_after(60):
            async with open_node(order=plugin_over(shared), log=log, **QUICK) as node:
                await body(node)

    trio.run(main)


def test_leases_are_renewed_and_expire_after_an_outage_without_another_write():
    shared = ThreadedLog()

    async def body(node):
        member = node.node.member
        kept = await node.lease_grant(600)
        put = await node.put("k", b"v", lease=(await node.lease_grant(3)).id)
        term = member.order.term
        shared.failing = unreachable
        await until(lambda: not member.has_leader)
        shared.failing = lambda: None
        assert await node.lease_renew(kept.id) == 600
        await until(lambda: member.store.revision > put.revision)
        assert await node.get("k") is None
        assert member.order.term == term

    with_node(shared, KeptLog(), body)


def test_an_idle_member_probes_without_growing_the_log_and_notices_an_outage():
    shared, log, calls = ThreadedLog(), KeptLog(), []
    append = shared.append

    def counted(*arguments):
        view = append(*arguments)
        calls.append(view.last)
        return view

    async def body(node):
        shared.append = counted
        await until(lambda: len(calls) >= 3)
        assert calls[1] == calls[2]
        shared.append = unreachable
        await until(lambda: node.node.condition().write_problem)
        assert "order_reached" not in [event for event, _ in log.lines], "reads succeed, but the outage is not over"
        del shared.append
        await until(lambda: node.node.health() == (True, ""))

    with_node(shared, log, body)


def test_a_log_that_serves_reads_but_no_writes_is_reported():
    shared, log = ThreadedLog(), KeptLog()

    async def body(node):
        shared.append = unreachable
        async with trio.open_nursery() as nursery:
            nursery.start_soon(node.put, "k", b"v")
            await until(lambda: node.node.condition().write_problem)
            assert await node.get("other") is None
            assert node.node.health() == (False, "no write has committed for 0.6 s")
            nursery.cancel_scope.cancel()
        del shared.append
        await until(lambda: node.node.health() == (True, ""))
        assert [event for event, _ in log.lines if event.startswith("writes_")][-2:] == [
            "writes_stalled",
            "writes_resumed",
        ]

    with_node(shared, log, body)

"""The functions of 5aff342 that services plugins and engines replaced still work under their old paths."""

import random
from importlib import import_module

import trio
from trimaran.runtime.config import NodeConfig
from trimaran.runtime.stores import open_stores

from tests.kernel.member.plain import PlainCall, PlainMember
from tests.plugins.order.memory import ThreadedLog, plugin_over
from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.hooks.loader import Plugins
from trimaran.hooks.log import QuietLog

lock, election, health, waiting = (
    import_module(f"trimaran.member.services.{name}") for name in ("lock", "election", "health", "waiting")
)


def test_method_tables_serve_their_rpcs():
    plain = PlainMember()
    plain.methods = {**lock.methods(plain.member), **election.methods(plain.member), **health.methods(plain.member)}
    assert len(plain.methods) == 10
    locking = plain.start(lock.SERVICE + "Lock", pb.LockRequest(name=b"l"))
    plain.run(0.5)
    assert locking.answer.key.startswith(b"l/")
    assert plain.call(health.SERVICE + "Check", pb.HealthCheckRequest()).status == pb.HealthCheckResponse.SERVING
    call = PlainCall(election.SERVICE + "Campaign")
    steps = election.ElectionService(plain.member).campaign(call, pb.CampaignRequest(name=b"e", value=b"v"))
    waiting.run_recipe(plain.member, call, steps)
    plain.run(0.5)
    assert plain.call(election.SERVICE + "Leader", pb.LeaderRequest(name=b"e")).kv.key == call.answer.leader.key


def test_recipe_helpers_write_read_and_wait():
    plain, seen = PlainMember(), []
    member, call = plain.member, PlainCall(lock.SERVICE + "Lock")

    def steps():
        revision, _ = yield from waiting.transact(member, call, pb.TxnRequest(success=[waiting.put_op(b"k", b"v", 0)]))
        _, found = yield from waiting.read_range(member, call, pb.RangeRequest(key=b"k"))
        seen.extend([found.kvs[0].value, (yield from waiting.delete(member, None, b"k"))])
        yield from waiting.wait_for_delete(member, b"k", revision)
        yield from waiting.delete(member, call, b"")

    waiting.run_recipe(member, call, steps())
    plain.run(0.5)
    assert seen == [b"v", 3]
    assert call.status == (errors.StatusCode.UNKNOWN, errors.EmptyKey.text)


def test_shared_member_starts_from_the_log():
    async def main():
        config = NodeConfig(storage="memory", listen_client_urls=())
        stores = open_stores(config, Plugins())
        start = import_module("trimaran.runtime.shared.start").shared_member
        async with trio.open_nursery() as nursery:
            async with start(
                config, plugin_over(ThreadedLog()), stores, random.Random(1), nursery, QuietLog()
            ) as member:
                assert member.cluster_id == 5
                assert member.store.revision == 1
            nursery.cancel_scope.cancel()
        await stores.close()

    trio.run(main)

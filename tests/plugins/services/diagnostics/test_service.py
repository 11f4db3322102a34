"""The Diagnostics service merges the members' parts, also without a quorum, and keeps nothing between calls."""

import json

import pytest
import trio

from tests.kernel.member.plain import PlainCall, PlainMember
from tests.plugins.services.diagnostics.nodes import SERVICE, Warnings, diagnose
from trimaran.api import messages as pb
from trimaran.api.errors import ApiError, NoSpace, StatusCode
from trimaran_diagnostics import top as top_module
from trimaran_testing.cluster import open_cluster

PUT, GRANT = "/etcdserverpb.KV/Put", "/etcdserverpb.Lease/LeaseGrant"
TIMERS = {"heartbeat_interval_s": 0.02, "election_timeout_s": 0.5}


def from_client(plain, address, path, request):
    call = PlainCall(path, peer=address)
    plain.methods[path].start(call, request.SerializeToString())
    plain.settle()
    return call


def watch(plain, address, key, room=1_000_000):
    call = PlainCall("/etcdserverpb.Watch/Watch", peer=address, room=room)
    request = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=key))
    plain.methods[call.path].start(call).on_message(request.SerializeToString())
    return call


def counting(plain):
    call = plain.start(SERVICE + "Top", pb.TopRequest(milliseconds=500))
    plain.settle()
    return call


def test_top_counts_only_its_window_including_watches_that_end_in_it():
    plain = PlainMember()
    ending, _ = watch(plain, "ends:1", b"k"), watch(plain, "stays:1", b"k")
    plain.call(PUT, pb.PutRequest(key=b"k"))
    top = counting(plain)
    watch(plain, "new:1", b"k")
    from_client(plain, "writer:1", PUT, pb.PutRequest(key=b"k"))
    ending.cancel()
    from_client(plain, "writer:1", PUT, pb.PutRequest(key=b"k"))
    from_client(plain, "writer:1", PUT, pb.PutRequest(key=b"k", lease=404))
    plain.run(1)
    rows = {row.name: (row.requests, row.errors, row.events, row.watches) for row in top.answer.clients}
    assert rows == {
        b"writer:1": (3, 1, 0, 0),
        b"ends:1": (0, 0, 1, 0),
        b"stays:1": (0, 0, 2, 1),
        b"new:1": (1, 0, 2, 1),
    }
    assert len(plain.member.activity.streams) == 2


def test_abandoned_and_surplus_calls_leave_nothing_behind():
    plain = PlainMember()
    listeners = plain.member.activity.listeners
    calls = [counting(plain) for _ in range(top_module.COUNTING_MAX + 1)]
    assert "already counting" in calls.pop().answer.members[0].error
    for call in calls:
        call.cancel()
    plain.run(1)
    assert plain.member.activity.listeners == listeners
    again = counting(plain)
    plain.run(1)
    assert not again.answer.members[0].error


def test_lag_of_a_watch_lasts_until_its_client_reads():
    plain = PlainMember()
    stuck, _ = watch(plain, "stuck:1", b"k", room=2), watch(plain, "idle:1", b"other")
    for _ in range(5):
        plain.call(PUT, pb.PutRequest(key=b"k"))

    def listed(**filters):
        found = plain.call(SERVICE + "Watches", pb.WatchesRequest(**filters)).watches
        return [(each.address, each.lag, each.is_blocked) for each in found]

    assert listed() == [("stuck:1", 4, True), ("idle:1", 0, False)]
    assert listed(client="idle") == listed(key=b"o", range_end=b"p") == [("idle:1", 0, False)]
    stuck.drain()
    plain.settle()
    assert listed(key=b"k") == [("stuck:1", 0, False)]


def test_many_leases_are_estimated_from_a_sample(monkeypatch):
    monkeypatch.setattr(top_module, "LEASES_COUNTED", 50)
    plain = PlainMember()
    for number in range(200):
        from_client(plain, f"host:{number % 2}", GRANT, pb.LeaseGrantRequest(TTL=600))
    top = counting(plain)
    plain.run(1)
    assert [row.leases for row in top.answer.clients] == [100, 100]
    assert top.answer.total.leases == 200


@pytest.mark.parametrize(
    ("name", "request_"),
    [
        ("Top", pb.TopRequest(milliseconds=5_001)),
        ("Top", pb.TopRequest(limit=-1)),
        ("Watches", pb.WatchesRequest(limit=1_001)),
        ("Leases", pb.LeasesRequest(key=bytes(100_000))),
    ],
)
def test_request_past_a_limit_is_refused(name, request_):
    assert PlainMember().fails(SERVICE + name, request_)[0] == StatusCode.INVALID_ARGUMENT


def test_lock_holder_comes_first_with_the_member_that_renews_its_lease(tmp_path):
    async def main():
        async with open_cluster(3, tmp_path, **TIMERS) as cluster:
            m1, m2, m3 = (cluster.clients[name] for name in ("m1", "m2", "m3"))
            ids = {name: node.member.id for name, node in cluster.nodes.items()}
            for lease in (1, 2, 3):
                await m1.lease_grant(600, lease_id=lease)
            for key, lease in (("/elsewhere", 1), ("/lock/z", 2), ("/lock/a", 1)):
                await m1.put(key, b"", lease=lease)
            for client in (m2, m3):
                await client.get("/lock/a")
            await m2.lease_renew(2)
            for client in ("", "in-process"):
                found = await diagnose(m3, "Leases", key=b"/lock/", range_end=b"/lock0", client=client)
                shown = [(each.ID, each.keys, each.key_count, each.member_id, each.is_renewed) for each in found.leases]
                assert shown == [(2, [b"/lock/z"], 1, ids["m2"], True), (1, [b"/lock/a"], 2, ids["m1"], False)]
                assert found.count == 2
                assert all(0 < each.ttl <= 600 for each in found.leases)
            first = await diagnose(m3, "Leases", limit=1)
            assert ([each.ID for each in first.leases], first.count) == ([1], 3)

    trio.run(main)


def test_survivor_without_a_quorum_responds_and_names_the_missing_members(tmp_path):
    async def main():
        log = Warnings()
        options = {"services.diagnostics": {"duration_s": 0.01}}
        async with open_cluster(3, tmp_path, log=log, plugin_options=options, **TIMERS) as cluster:
            client, member = cluster.clients["m1"], cluster.nodes["m1"].member
            descriptions = (await diagnose(client, "Describe")).descriptions
            clocks = [json.loads(each.json) for each in descriptions]
            assert len(clocks) == 3
            assert all(abs(each["clock_offset_s"]) <= each["clock_error_s"] + 0.001 for each in clocks)
            await client.lease_grant(600)
            await cluster.stop("m2")
            await cluster.stop("m3")
            await cluster.until(lambda: not member.has_leader and not member.linked_since)
            for name, fields in (("Top", {"milliseconds": 1}), ("Connections", {}), ("Watches", {}), ("Leases", {})):
                response = await diagnose(client, name, **fields)
                errors = [(each.name, each.error) for each in response.members]
                assert errors == [("m1", ""), ("m2", "it cannot be reached"), ("m3", "it cannot be reached")]
            assert [each.ttl for each in response.leases] == [-1]
            with pytest.raises(ApiError):
                await client.put("/no/quorum", b"")
            assert log.named("slow_request", key="/no/quorum", cause="quorum", error="UNAVAILABLE")

    trio.run(main)


def test_learner_of_a_full_cluster_reports_for_all_members(tmp_path):
    async def main():
        async with open_cluster(
            1, tmp_path, quota_backend_bytes=200_000, auto_compact_when_full=False, **TIMERS
        ) as cluster:
            voter = cluster.clients["m1"]
            await voter.cluster.add(["local://m2:1"], learner=True)
            cluster.add("m2")
            await cluster.until(lambda: "m2" in cluster.clients)
            learner = cluster.clients["m2"]
            lease = await voter.lease_grant(600)

            async def fill():
                while True:
                    await voter.put("/big", bytes(50_000), lease=lease.id)

            with pytest.raises(NoSpace):
                await fill()
            await cluster.until(lambda: cluster.nodes["m2"].member.machine.alarms.no_space)
            async with voter.watch("/big"):
                watches = await diagnose(learner, "Watches")
            assert [(each.key, each.member_id) for each in watches.watches] == [(b"/big", cluster.leader.member.id)]
            assert [each.keys for each in (await diagnose(learner, "Leases")).leases] == [[b"/big"]]
            for name, fields in (("Top", {"milliseconds": 1}), ("Connections", {}), ("Describe", {})):
                members = (await diagnose(learner, name, **fields)).members
                assert [(each.name, each.error) for each in members] == [("m1", ""), ("m2", "")]

    trio.run(main)


def test_description_has_the_counters_of_a_quarter_of_an_hour_ago():
    plain = PlainMember()
    plain.run(1200)
    plain.activity.unix_time = float  # the real one needs trio
    (description,) = plain.call(SERVICE + "Describe", pb.DescribeRequest()).descriptions
    assert 800 < json.loads(description.json)["earlier"]["age_s"] <= 900

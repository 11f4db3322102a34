"""The console's Health and Trends RPCs, with other features and under faults."""

import json
import math

import pytest

import trimaran
from tests.kernel.member.plain import PlainMember
from tests.plugins.tasks.running import under_trio
from trimaran.api import messages as pb
from trimaran.api.errors import PermissionDenied
from trimaran_diagnostics import health
from trimaran_server.plugins.services.activity import NodeActivity
from trimaran_testing.cluster import open_cluster

CONSOLE = "/trimaran.Console/"
DESCRIBE = b"diagnostics.describe"
TIMERS = {"heartbeat_interval_s": 0.02, "election_timeout_s": 0.5}


@pytest.fixture
def activities(monkeypatch):
    """Those of the members that have been opened, by name. Health barely waits between its readings."""
    found, attach = {}, NodeActivity.attach

    def record(self, *args):
        found[self.config.name] = self
        attach(self, *args)

    monkeypatch.setattr(NodeActivity, "attach", record)
    monkeypatch.setattr(health, "INTERVAL_S", 0.01)
    return found


def parsed(response):
    """Like a browser, this rejects NaN and Infinity."""
    return json.loads(pb.MemberDescription.FromString(response).json, parse_constant=pytest.fail)


async def report(client, name="Health"):
    return parsed(await client.backend.call(CONSOLE + name, b""))


def found(result, check, field="summary"):
    return [each[field] for each in result["findings"] if each["check"] == check]


@under_trio
async def test_learner_is_reported_until_it_starts_and_then_reports_for_all(tmp_path, activities):
    async with open_cluster(1, tmp_path, **TIMERS) as cluster:
        await cluster.clients["m1"].cluster.add(["local://m2:1"], learner=True)
        assert "was added but has not started" in found(await report(cluster.clients["m1"]), "down")[0]
        cluster.add("m2")
        await cluster.until(lambda: "m2" in cluster.clients)
        result = await report(cluster.clients["m2"])
        assert (result["members"], result["not_checked"], found(result, "down")) == (2, [], [])
        assert isinstance(await report(cluster.clients["m2"], "Trends"), list)


@under_trio
async def test_policy_that_allows_only_keys_allows_trends_but_not_health(tmp_path):
    policy = tmp_path / "policy.toml"
    policy.write_text('[roles.app]\nembedded = true\nallow = [{ prefix = "app/", access = "readwrite" }]\n')
    settings = {"authorization": "policy", "plugin_options": {"authorizer.policy": {"file": str(policy)}}}
    async with trimaran.open_node(data_dir=tmp_path / "data", storage="memory", **settings) as node:
        with pytest.raises(PermissionDenied):
            await report(node)
        assert isinstance(await report(node, "Trends"), list)


@under_trio
async def test_clock_that_jumps_is_reported_by_every_member(tmp_path, activities):
    async with open_cluster(3, tmp_path, **TIMERS) as cluster:
        await cluster.until(lambda: all(len(each.member.linked_since) == 2 for each in cluster.nodes.values()))
        assert not found(await report(cluster.clients["m1"]), "clocks")
        activities["m2"].unix_time = lambda: activities["m1"].unix_time() - 3600
        for client in cluster.clients.values():
            await client.get("k")  # it now knows all names
            assert found(await report(client), "clocks") == ["the clock of m2 is off"]


@under_trio
async def test_wrong_data_from_a_member_does_not_hide_the_others(tmp_path, activities):
    async with open_cluster(2, tmp_path, **TIMERS) as cluster:
        client, handlers = cluster.clients["m1"], activities["m2"]._handlers
        await client.get("k")
        handle = handlers[DESCRIBE]

        def described(text, member_id=activities["m2"].member_id):
            description = pb.MemberDescription(member_id=member_id, json=text)
            return pb.DescribeResponse(descriptions=[description]).SerializeToString()

        def changed(**fields):
            return lambda text: described(json.dumps(json.loads(text) | fields))

        faults = {
            "not protobuf": lambda _: b"\xff",
            "empty": lambda _: b"",
            "not JSON": lambda _: described("{"),
            "not an object": lambda _: described("1"),
            "no fields": lambda _: described("{}"),
            "another member's": lambda text: described(text, activities["m1"].member_id),
            "clock": changed(clock_read_at="noon"),
            "time": changed(time=math.nan),
            "labels": changed(metrics=[["trimaran_build_info", [], 1]]),
            "version": changed(metrics=[["etcd_server_version", {"server_version": [3]}, 1]]),
            "setting": changed(settings={"--admission": []}),
            "listener": changed(listeners=[{"side": "peer", "url": 1, "needs_credentials": False}]),
        }
        for name, fault in faults.items():

            def respond(request, fault=fault):
                return fault(pb.DescribeResponse.FromString((yield from handle(request))).descriptions[0].json)

            handlers[DESCRIBE] = respond
            result = await report(client)
            unchecked = [each.partition(" (")[0] for each in result["not_checked"]]
            assert (result["members"], unchecked, found(result, "down")) == (1, ["member m2"], []), name


def test_member_that_hangs_is_reported():
    def hang(_request):
        yield 3600.0

    plain = PlainMember()
    plain.activity.unix_time = float  # the real one needs trio
    plain.activity._handlers[DESCRIBE] = hang
    call = plain.start(CONSOLE + "Health", pb.DescribeRequest())
    plain.run(8)
    assert found(parsed(call.sent[0]), "down", "evidence") == ["it did not respond in time"]


def test_cancelled_call_takes_no_second_reading():
    plain, readings = PlainMember(), []
    plain.activity.unix_time = float
    handle = plain.activity._handlers[DESCRIBE]
    plain.activity._handlers[DESCRIBE] = lambda request: readings.append(request) or handle(request)
    cancelled, other = (plain.start(CONSOLE + "Health", pb.DescribeRequest()) for _ in range(2))
    plain.run(0.5)
    cancelled.cancel()
    plain.run(2)
    assert (len(readings), cancelled.sent, parsed(other.sent[0])["members"]) == (3, [], 1)


def test_trends_are_bounded_and_have_a_gap_where_the_member_was_paused():
    plain = PlainMember()
    plain.run(400)
    plain.now += 3600
    plain.run(1)
    call = plain.start(CONSOLE + "Trends", pb.DescribeRequest())
    plain.settle()
    assert [each["age_s"] > 3600 for each in parsed(call.sent[0])] == [True] * 29 + [False]

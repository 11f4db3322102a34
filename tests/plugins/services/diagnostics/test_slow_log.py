"""The slow-request log says where the time went. The members here have a stopwatch that only the test moves."""

from functools import partial
from types import SimpleNamespace

import pytest

from tests.kernel.member.plain import PlainMember, PolicyPlugins, serve
from tests.plugins.services.diagnostics.nodes import Warnings
from trimaran.api import messages as pb
from trimaran.api.policy import AdmissionCheck, Authorizer, allow
from trimaran.member.access.authorizers import Link
from trimaran.runtime.base.slowness import Slowness
from trimaran_diagnostics.slow_log import BURST, REFILL_S, SlowLog, SlowLogOptions
from trimaran_server.node import described
from trimaran_server.pipeline.admission import Check

PUT, RANGE = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range"
WRITE = pb.PutRequest(key=b"/app/k", value=b"secret value")


class Timed(PlainMember):
    """Also the port for plugins: a job on a thread finishes when the test says so."""

    def __init__(self, links=(), checks=(), observers=None, elect=True):
        super().__init__(elect=elect)
        self.seconds, self.log, self.jobs = 1000.0, Warnings(), []
        self.member.activity.stopwatch = self.member.host.stopwatch = lambda: self.seconds
        port = type("Port", (), {"run": lambda _, _name, job, _timeout, done: self.jobs.append(lambda: done(job()))})()
        serve(self, plugins=PolicyPlugins(port, list(links), bool(links), list(checks), observers))
        slow_log = SlowLog(SlowLogOptions(), self.log, self.member.host.now, may_log_keys=True)
        self.activity.observe(slow_log.call_ended, slow_log.longer_than_s)

    def spend(self, seconds, result=None):
        self.seconds += seconds
        return result

    def put_waiting(self, seconds, spans=None):
        self.start(PUT, WRITE)
        if spans is not None:
            spans.add(self.seconds, self.seconds + seconds, "")
        self.spend(seconds)
        self.settle()

    @property
    def line(self):
        (line,) = self.log.named("slow_request")
        return line


def test_fast_request_is_not_logged():
    plain = Timed()
    plain.put_waiting(0.29)
    assert not plain.log.lines
    assert plain.member.metrics.write_s.sum == pytest.approx(0.29)


def test_line_has_the_client_the_key_and_the_sizes_but_no_value():
    plain = Timed()
    plain.put_waiting(0.5)
    assert plain.line.pop("response_bytes") > 0
    assert plain.line == {
        "rpc": PUT,
        "address": "test",
        "key": "/app/k",
        "request_bytes": WRITE.ByteSize(),
        "seconds": 0.5,
        "cause": "quorum",
        "quorum_seconds": 0.5,
    }


@pytest.mark.parametrize(("spans", "cause"), [("log_writes", "disk"), ("work", "other")])
def test_wait_is_attributed_to_what_ran_meanwhile(spans, cause):
    plain = Timed()
    plain.put_waiting(0.5, getattr(plain.member.activity, spans))
    assert (plain.line["cause"], plain.line[f"{cause}_seconds"]) == (cause, 0.5)


def test_many_short_log_writes_do_not_blame_the_disk():
    plain = Timed()
    plain.start(PUT, WRITE)
    for _ in range(100):
        plain.member.activity.log_writes.add(plain.seconds, plain.spend(0.005) or plain.seconds, "")
    plain.settle()
    assert (plain.line["disk_seconds"], plain.line["quorum_seconds"]) == (0.01, 0.49)


def test_list_of_several_turns_counts_only_its_own_slices_as_work():
    plain = Timed()
    for first in range(0, 20_000, 100):
        puts = [pb.RequestOp(request_put=pb.PutRequest(key=b"e/%d" % n)) for n in range(first, first + 100)]
        plain.call("/etcdserverpb.KV/Txn", pb.TxnRequest(success=puts))
    call = plain.start(RANGE, pb.RangeRequest(key=b"e/", range_end=b"e0", sort_target="MOD"))
    reply = call.reply
    call.reply = lambda message: plain.spend(0.15, reply(message))
    assert call.status is None
    plain.spend(0.05)
    plain.settle()
    wanted = {"key": "e/", "range_end": "e0", "keys": 20_000, "work_seconds": 0.15, "other_seconds": 0.05}
    assert plain.line.items() >= wanted.items()

    def warn_of_slow_turn(log, *, with_keys):
        slowness = Slowness(log, 0.1, 1.0)
        slowness.describe = partial(described, with_keys=with_keys)
        slowness.ticked(0.15, 0.0, *longest)

    longest = plain.member.activity.take_longest()
    warn_of_slow_turn(without_keys := Warnings(), with_keys=False)
    (turn,) = without_keys.named("slow_turn", ran=RANGE)
    assert not turn.keys() & {"key", "range_end"}

    warn_of_slow_turn(plain.log, with_keys=True)
    (turn,) = plain.log.named("slow_turn", ran=RANGE, key="e/", address="test", ran_seconds=0.15)
    assert "CPU" not in turn["next_step"]
    assert plain.member.activity.take_longest() == (None, 0.0)


@pytest.mark.parametrize("inline", [True, False])
@pytest.mark.parametrize("verdict", [None, "secret value is invalid"])
def test_slow_plugin_is_named_even_if_another_decides(inline, verdict):
    slow = Link("directory", Authorizer(lambda _principal, _action: plain.spend(0.4), inline=inline))
    fast = Link("everyone", Authorizer(lambda _principal, _action: allow(), inline=True))
    plain = Timed([slow, fast], [Check("schema", AdmissionCheck(lambda _request: verdict, inline=True))])
    plain.start(PUT, WRITE)
    for job in plain.jobs:
        job()
    plain.settle()
    assert plain.line.items() >= {"cause": "plugin", "plugin": "directory", "plugin_seconds": 0.4}.items()
    assert "work_seconds" not in plain.line
    assert plain.line.get("error") == (verdict and "INVALID_ARGUMENT")
    assert "secret" not in str(plain.line)
    assert plain.activity.plugin_times()["directory"] == (1, pytest.approx(0.4))


@pytest.mark.parametrize("with_plugin", [False, True])
def test_request_whose_client_gives_up_on_the_quorum_is_logged(with_plugin):
    everyone = Link("everyone", Authorizer(lambda _principal, _action: allow(), inline=True))
    plain = Timed([everyone] * with_plugin, elect=False)
    call = (
        plain.start(PUT, pb.PutRequest(key=b"k", lease=1))
        if with_plugin
        else plain.start(RANGE, pb.RangeRequest(key=b"k"))
    )
    plain.spend(5)
    call.cancel()
    plain.run(8)
    assert plain.line.items() >= {"cause": "quorum", "quorum_seconds": 5, "error": "CANCELLED"}.items()


@pytest.mark.parametrize("error", [None, "UNAVAILABLE"])
def test_response_that_an_observer_holds_is_logged(error):
    held = []
    clocks = {"unix_time": float, "stopwatch": float, "observe": lambda *_: None, "refusal": lambda _: None}
    plain = Timed(observers=SimpleNamespace(before_response=True, when_recorded=held.append, **clocks))
    plain.put_waiting(0.1)
    plain.spend(5)
    plain.run(8 if error else 0)
    held[0]()
    assert plain.line.items() >= {"plugin": "observers", "plugin_seconds": 5, "quorum_seconds": 0.1}.items()
    assert plain.line.get("error") == error


def test_waiting_for_a_lock_is_not_slow():
    plain = Timed()
    leases = [plain.call("/etcdserverpb.Lease/LeaseGrant", pb.LeaseGrantRequest(TTL=60)).ID for _ in range(2)]
    held = plain.call("/v3lockpb.Lock/Lock", pb.LockRequest(name=b"l", lease=leases[0]))
    waiting = plain.start("/v3lockpb.Lock/Lock", pb.LockRequest(name=b"l", lease=leases[1]))
    plain.settle()
    plain.spend(30)
    plain.call("/v3lockpb.Lock/Unlock", pb.UnlockRequest(key=held.key))
    assert waiting.answer.key
    assert not plain.log.lines


def test_lines_are_limited_for_each_rpc_and_the_skipped_ones_are_counted():
    plain = Timed()
    for _ in range(BURST + 7):
        plain.put_waiting(0.5)
    plain.start("/etcdserverpb.KV/DeleteRange", pb.DeleteRangeRequest(key=b"\xff\x1b" + b"k" * 1000))
    plain.spend(0.5)
    plain.settle()
    plain.run(REFILL_S + 1)
    plain.put_waiting(0.5)
    lines = plain.log.named("slow_request")
    assert [line.get("skipped") for line in lines] == [None] * (BURST + 1) + [7]
    assert lines[BURST]["key"] == "\\xff\\x1b" + "k" * 254 + "..."


def test_listener_that_raises_is_removed_and_the_write_succeeds():
    plain, seen = Timed(), []
    plain.member.host.warn = plain.log.warning
    plain.activity.observe(lambda call: seen.append(call.key) or 1 / 0)
    for _ in range(2):
        plain.call(PUT, WRITE)
    assert seen == [b"/app/k"]
    assert "ZeroDivisionError" in plain.log.named("service_failed")[0]["error"]

"""The threads, queues and life cycle of policy plugins, on embedded nodes."""

from __future__ import annotations

import queue
import threading
from dataclasses import dataclass
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

import trimaran
from trimaran.api import errors
from trimaran.hooks.loader import PluginError
from trimaran.hooks.policy import (
    AdmissionCheck,
    Authorizer,
    AuthorizerPlugin,
    Observer,
    ObserverPlugin,
    Outcome,
    Verb,
    allow,
    gauge,
)
from trimaran.runtime.access import policy
from trimaran_server.pipeline import observers
from trimaran_testing.cluster import open_cluster

WAIT_S = 30


class Log:
    def __init__(self):
        self.lines = queue.SimpleQueue()

    def __getattr__(self, level):
        return lambda event, **values: self.lines.put((event, values))

    def wait_for(self, wanted):
        while True:
            event, values = self.lines.get(timeout=WAIT_S)
            if event == wanted:
                return values


@pytest.fixture
def log():
    return Log()


@pytest.fixture
def opened(tmp_path, log):
    return lambda **settings: trimaran.open_node_blocking(
        data_dir=tmp_path / "data", storage="memory", log=log, listen_client_urls="http://127.0.0.1:0", **settings
    )


def metric(node, name):

    with urlopen(node.client_urls[0] + "/metrics", timeout=WAIT_S) as response:
        return next(float(line.split()[-1]) for line in response.read().decode().splitlines() if line.startswith(name))


def test_plain_functions_apply_to_embedded_calls(opened):
    events = []

    def own_prefix(principal, action):
        return allow("own prefix") if principal.embedded and action.within(b"app/") else None

    def not_empty(request):
        return None if all(put.value for put in request.puts) else "the value is empty"

    with opened(authorization=[own_prefix], admission=[not_empty], observers=[events.extend]) as node:
        node.put("app/a", b"1")
        with pytest.raises(errors.PermissionDenied):
            node.put("other", b"1")
        with pytest.raises(errors.ApiError, match="rejected by not_empty: the value is empty"):
            node.put("app/b", b"")
        node.get("app/a")
    assert [(event.outcome, event.plugin, event.revision) for event in events] == [
        (Outcome.OK, "own_prefix", 2),
        (Outcome.DENIED, "", 0),
        (Outcome.REJECTED, "not_empty", 0),
        (Outcome.OK, "own_prefix", 2),
    ]


@pytest.mark.parametrize("kind", ["authorization", "admission"])
def test_hanging_plugin_denies_and_stalls_nothing(opened, log, kind):
    release, threads = threading.Event(), set()

    def hang(*arguments):
        if kind == "authorization" and arguments[1].verb is not Verb.WRITE:
            return
        threads.add(threading.get_ident())
        release.wait()
        return

    reads = Authorizer(lambda _, action: allow() if action.verb is Verb.READ else None, inline=True)
    settings = {
        "authorization": [reads, Authorizer(hang, timeout_s=0.05), "rbac"],
        "admission": [AdmissionCheck(hang, timeout_s=0.05)],
    }
    try:
        with opened(**{kind: settings[kind]}) as node:
            for _ in range(policy.THREADS + 2):
                with pytest.raises(errors.ApiError) as raised:
                    node.put("k", b"v")
                assert raised.value.code is errors.StatusCode.PERMISSION_DENIED
            assert len(threads) <= policy.THREADS
            assert node.get("k") is None
            assert "no result within 0.05 s" in log.wait_for("policy_plugin_failed")["error"]
            assert metric(node, 'trimaran_policy_plugin_failures_total{plugin="hang"}') == policy.THREADS + 2
    finally:
        release.set()


def test_bug_in_an_observer_is_logged_with_its_traceback(opened, log):
    with opened(observers=[Observer(lambda events: events[len(events)], reads=False)]) as node:
        node.put("key", b"v")
        assert log.wait_for("observer_failed")["error"].startswith("Traceback")


def test_required_observer_that_fails_stops_writes_and_loses_nothing(opened, log):
    recorded, working = [], threading.Event()

    def record(events):
        if not working.is_set():
            raise OSError("No space left on device")
        recorded.extend(events)

    with opened(observers=[Observer(record, reads=False, required=True)]) as node:
        node.put("first", b"v")
        assert log.wait_for("observer_failed")["error"] == "OSError: No space left on device"
        with pytest.raises(errors.ApiError, match="the observer record cannot record requests"):
            node.put("refused", b"v")
        assert node.get("refused") is None
        assert metric(node, "trimaran_observer_refused_requests_total") == 1
        working.set()
        log.wait_for("observer_recovered")
        node.put("second", b"v")
    assert [event.request.puts[0].key for event in recorded] == [b"first", b"second"]


@pytest.mark.source
@pytest.mark.parametrize("required", [False, True])
def test_slow_observer_drops_events_or_stops_writes(opened, log, monkeypatch, required):
    monkeypatch.setattr(observers, "EVENTS_MAX", 3)
    recorded, release, stored = [], threading.Event(), 0
    slow = Observer(lambda events: release.wait() and recorded.extend(events), reads=False, required=required)
    with opened(observers=[slow]) as node:
        for _ in range(5):
            try:
                node.put("k", b"v")
                stored += 1
            except errors.ApiError as error:
                assert error.code is errors.StatusCode.UNAVAILABLE
        log.wait_for("observer_behind")
        dropped = metric(node, "trimaran_observer_dropped_events_total")
        release.set()
    assert (stored, dropped, len(recorded)) == ((3, 0, 3) if required else (5, 2, 3))


def test_context_gives_options_periodic_jobs_metrics_and_a_way_to_end_watches(opened):
    @dataclass
    class Options:
        limit: int = 0

    revoke, closed, rules = threading.Event(), [], [allow()]

    def open_plugin(context):
        def poll():
            if revoke.is_set():
                context.rules_changed(lambda: rules.__setitem__(0, None))

        context.every(0.01, poll)
        context.add_metrics(lambda: [gauge("broken", "It does not affect the others.", None)])
        context.on_close(lambda: closed.append(True))
        context.add_metrics(lambda: [gauge("example_limit", "An option.", context.options.limit)])
        return Authorizer(lambda *_: rules[0], inline=True)

    plugin = AuthorizerPlugin("example", "", open_plugin, Options)
    with opened(authorization=[plugin], plugin_options={"authorizer.example": {"limit": "7"}}) as node:
        assert metric(node, "example_limit") == 7
        with node.watch("k") as events:
            revoke.set()
            with pytest.raises(errors.ApiError, match="permission denied"):
                next(iter(events))
    assert closed == [True]


def test_store_cannot_be_read_from_a_thread(opened, log):
    plugin = AuthorizerPlugin("counting", "", lambda context: lambda *_: allow(str(context.store.count(b"k"))))
    with opened(authorization=[plugin]) as node, pytest.raises(errors.PermissionDenied):
        node.get("k")
    assert "only with inline=True" in log.wait_for("policy_plugin_failed")["error"]


async def coroutine(principal, action):
    return allow()


@pytest.mark.parametrize(
    ("settings", "text"),
    [
        ({"authorization": ["nothing"]}, "no authorizer plugin is called 'nothing'"),
        ({"authorization": [coroutine]}, "not async"),
        ({"admission": [lambda: None]}, r"must take \(request\)"),
        ({"observers": [type("Async", (), {"__call__": coroutine})()]}, "not async"),
        ({"authorization": [AuthorizerPlugin("none", "", lambda _: None)]}, "'none': expected a plain"),
        (
            {"observers": [print, ObserverPlugin("bad", "", lambda _: 1 / 0)]},
            "'bad' cannot be opened: division by zero",
        ),
    ],
)
def test_unusable_plugin_stops_the_start_and_leaves_nothing(opened, tmp_path, settings, text):
    with pytest.raises(PluginError, match=text), opened(**settings):
        pass
    assert not (tmp_path / "data").exists()
    assert not [thread for thread in threading.enumerate() if thread.name.startswith("observer")]


@pytest.mark.parametrize("required", [False, True])
def test_observer_gets_what_it_has_prepared(opened, log, required):
    def prepare(event):
        key = event.request.puts[0].key
        if key == b"bug":
            raise SystemExit("panic")
        return None if key == b"skipped" else key.decode()

    recorded = []
    with opened(observers=[Observer(recorded.extend, reads=False, required=required, prepare=prepare)]) as node:
        for key in (b"a", b"skipped", b"bug", b"b"):
            node.put(key, b"")
        assert "panic" in log.wait_for("observer_failed")["error"]
        assert metric(node, "trimaran_observer_dropped_events_total") == (not required)
    assert [each if isinstance(each, str) else each.revision for each in recorded] == ["a", *[4] * required, "b"]


def test_rejection_on_a_thread_is_sent_without_waiting_for_a_heartbeat(opened):
    """The client would give up long before the first one."""
    with opened(admission=[lambda _: "not today"], heartbeat_interval=10_000, election_timeout=50_000) as node:
        for _ in range(3):
            with pytest.raises(HTTPError, match="400") as raised:
                urlopen(node.client_urls[0] + "/v3/kv/put", b'{"key": "aw=="}', timeout=5).close()
            raised.value.close()


def test_members_report_the_digest_of_their_rules_and_warn_if_it_differs(tmp_path, log):
    digests = iter(("same", "same", "other"))

    def open_authorizer(context):
        context.report_rules(next(digests))
        return lambda _principal, _action: allow()

    async def main():
        plugin = AuthorizerPlugin("mine", "", open_authorizer)
        async with open_cluster(3, tmp_path, log=log, authorization=(plugin,)) as cluster:
            values = await trio.to_thread.run_sync(log.wait_for, "policy_differs")
            assert {values["own"], values["other"]} == {"rules=mine:same", "rules=mine:other"}
            families = [
                each for node in cluster.nodes.values() for each in node.figures() if "policy_rules" in each.name
            ]
            assert sorted(each.samples[0].labels[1] for each in families) == ["other", "same", "same"]

    trio.run(main)


def test_authorizer_after_the_stored_roles_is_reported(opened, log):
    with opened(authorization=["rbac", lambda _principal, _action: None]):
        assert "cannot deny" in log.wait_for("authorizer_cannot_deny")["reason"]


def test_pause_of_the_process_does_not_time_out_a_plugin():
    clock = MockClock(rate=1)

    async def pause():
        clock.jump(100)
        await wait_all_tasks_blocked()

    async def main():
        token = trio.lowlevel.current_trio_token()
        check = AdmissionCheck(lambda _: trio.from_thread.run(pause, trio_token=token), timeout_s=60)
        async with trimaran.open_node(storage="memory", admission=[check]) as node:
            await node.put("k", b"v")
            return await node.get("k")

    assert trio.run(main, clock=clock).value == b"v"

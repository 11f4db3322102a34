"""/health, /livez, /readyz and their checks, with etcd 3.6's texts. Paths that etcd 3.4 has run against both."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from tests.plugins.frontend.etcd.gateway.asking import ask
from tests.plugins.frontend.etcd.gateway.bench import Bench
from tests.plugins.frontend.etcd.peer import EchoMember
from tests.servers import Server, require_tool, running, trimaran
from trimaran.api.call import Call, Method
from trimaran.api.messages import RangeRequest
from trimaran.hooks.frontend import Condition
from trimaran_etcd.gateway.health import RANGE
from trimaran_etcd.gateway.site import command_line

MEMBER = "10276657743932975437"


def test_a_healthy_member_reports_healthy(member: Server) -> None:
    health = ask(member, "/health")
    assert (health.status, health.body) == (200, b'{"health":"true","reason":""}')
    assert ask(member, "/health?serializable=true").body == health.body
    for path in ("/livez", "/readyz", "/readyz?exclude=nosuch", "/livez/serializable_read"):
        response = ask(member, path)
        assert (response.status, response.body) == (200, b"ok\n")
        assert response.fields["x-content-type-options"] == "nosniff"


def test_verbose_lists_the_checks(member: Server) -> None:
    """etcd server/etcdserver/api/etcdhttp/health.go"""
    assert ask(member, "/livez?verbose").body == b"[+]serializable_read ok\nok\n"
    wanted = b"[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\n[+]non_learner ok\nok\n"
    assert ask(member, "/readyz?verbose=").body == wanted
    assert b"linearizable" not in ask(member, "/readyz?verbose&exclude=linearizable_read").body
    assert ask(member, "/readyz/non_learner?verbose").body == b"[+]non_learner ok\nok\n"
    assert ask(member, "/readyz/nosuch").status == 404


@pytest.mark.parametrize("path", ["//health", "//v3//kv/range", "//metrics"])
def test_an_endpoint_with_a_trailing_slash_is_redirected(path: str, member: Server) -> None:
    body = {"key": "YQ=="} if "v3" in path else None
    sent = ask(member, f"{path}?a=b", body)
    assert (sent.status, sent.fields["location"]) == (307, path.replace("//", "/") + "?a=b")
    assert ask(member, sent.fields["location"], body).status == 200


def test_debug_vars_are_published_as_in_go_programs(member: Server) -> None:
    reported = ask(member, "/debug/vars").json
    assert reported["cmdline"][1] == "serve"
    assert reported["raft.status"]["raftState"] == "StateLeader"
    [(own, progress)] = reported["raft.status"]["progress"].items()
    assert (own, progress["state"]) == (reported["raft.status"]["id"], "StateReplicate")


def test_the_command_line_is_published_without_passwords_and_only_for_trimaran() -> None:
    words = ["trimaran", "serve", "--discovery-password", "p", "--discovery-user=u:p", "--name", "n"]
    assert command_line(words) == [*words[:3], "***", "--discovery-user=***", *words[5:]]
    assert command_line(["program", "--token", "secret"]) == ["program"]


@pytest.mark.parametrize("version", ["--http1.1", "--http2-prior-knowledge"])
def test_every_page_is_served_over_both_http_versions(version: str, member: Server) -> None:
    curl = require_tool("curl")
    for path in ("/version", "/health", "/livez", "/readyz", "/metrics", "/debug/vars"):
        command = [curl, "-sSf", "-m", "10", version, "-o", "/dev/null", "-w", "%{http_code}", member.url + path]
        assert subprocess.check_output(command, text=True) == "200"


@pytest.mark.parametrize("version", ["--http1.1", "--http2-prior-knowledge"])
def test_a_browser_is_redirected_to_the_console_over_both_http_versions(version: str, member: Server) -> None:
    asked = ["-o", "/dev/null", "-w", "%{http_code} %{redirect_url}", "-H", "Accept: text/html", f"{member.url}/"]
    answered = subprocess.check_output([require_tool("curl"), "-sSf", "-m", "10", version, *asked], text=True)
    assert answered == f"307 {member.url}/console"


@pytest.mark.parametrize("version", ["--http1.1", "--http2-prior-knowledge"])
def test_metrics_support_head_requests(version: str, member: Server) -> None:
    """Of etcd's pages for programs, only this one accepts HEAD."""
    curl = require_tool("curl")
    for path, status in (("/metrics", "200"), ("/health", "405")):
        command = [
            curl,
            "-sSI",
            "-m",
            "10",
            version,
            "-w",
            "%{http_code} %{size_download}",
            "-o",
            "/dev/null",
            member.url + path,
        ]
        assert subprocess.check_output(command, text=True) == f"{status} 0"


def test_health_supports_only_get(either: Server) -> None:
    response = ask(either, "/health", {})
    assert (response.status, response.fields["allow"]) == (405, "GET")


@pytest.mark.parametrize(("alarm", "corrupt"), [("CORRUPT", True), ("NOSPACE", False)])
def test_an_alarm_is_reported_and_may_be_excluded(alarm: str, corrupt: bool, tmp_path: Path) -> None:
    with running(trimaran(tmp_path)) as server:
        request = {"memberID": MEMBER, "alarm": alarm}
        assert ask(server, "/v3/maintenance/alarm", {"action": "ACTIVATE", **request}).status == 200
        sick = ask(server, "/health")
        assert (sick.status, sick.body) == (503, b'{"health":"false","reason":"ALARM %s"}\n' % alarm.encode())
        assert ask(server, f"/health?exclude={alarm}&exclude=").status == 200
        ready = ask(server, "/readyz")
        assert ready.status == (503 if corrupt else 200)
        if corrupt:
            assert ready.body.startswith(
                b"[-]data_corruption failed: alarm activated: CORRUPT\n[+]serializable_read ok\n"
            )
            assert ask(server, "/readyz?exclude=data_corruption").status == 200
            assert ask(server, "/readyz/data_corruption").status == 503
        assert ask(server, "/livez").status == 200
        assert ask(server, "/v3/maintenance/alarm", {"action": "DEACTIVATE", **request}).status == 200
        assert ask(server, "/health").status == 200


class Range:
    """A member's reads: serializable ones are served; linearizable ones fail, or wait for a leader forever."""

    def __init__(self, refuses: bool) -> None:
        self.refuses = refuses
        self.waiting: list[Call] = []

    def start(self, call: Call, message: bytes) -> None:
        if RangeRequest.FromString(message).serializable:
            call.reply(b"")
        elif self.refuses:
            call.fail(14, "etcdserver: no leader")
        else:
            self.waiting.append(call)


class Leaderless(EchoMember):
    def __init__(self, refuses: bool = True) -> None:
        super().__init__()
        self.healthy = False
        self.range = Range(refuses)
        self.methods = {"/etcdserverpb.KV/Range": Method("/etcdserverpb.KV/Range", False, False, self.range.start)}


@pytest.mark.parametrize(
    ("target", "status", "body"),
    [
        ("/health", 503, b'{"health":"false","reason":"RAFT NO LEADER"}\n'),
        ("/health?serializable=true", 200, b'{"health":"true","reason":""}'),
        ("/livez", 200, b"ok\n"),
        ("/readyz/serializable_read", 200, b"ok\n"),
        ("/readyz/linearizable_read", 503, b"[-]linearizable_read failed: etcdserver: no leader\n\n"),
        ("/readyz?exclude=linearizable_read", 200, b"ok\n"),
    ],
)
def test_a_member_without_a_leader_is_alive_and_not_ready(target: str, status: int, body: bytes) -> None:
    bench = Bench(Leaderless())
    bench.send(b"GET %s HTTP/1.1\r\nhost: x\r\n\r\n" % target.encode())
    assert bench.answers() == [(status, body)]


def test_a_stalled_read_times_out_after_etcds_timeout() -> None:
    member = Leaderless(refuses=False)
    bench = Bench(member)
    bench.send(b"GET /readyz/linearizable_read HTTP/1.1\r\nhost: x\r\n\r\n")
    assert bench.answers() == []
    bench.pass_time(6.9)
    assert bench.answers() == []
    bench.pass_time(0.2)
    assert bench.answers() == [(503, b"[-]linearizable_read failed: context deadline exceeded\n\n")]
    assert member.range.waiting[0].cancelled


def test_a_disconnected_probe_cancels_its_read() -> None:
    member = Leaderless(refuses=False)
    bench = Bench(member)
    bench.send(b"GET /readyz HTTP/1.1\r\nhost: x\r\n\r\n")
    bench.connection.lose()
    assert member.range.waiting[0].cancelled
    assert not bench.wheel


class Stalled(EchoMember):
    def __init__(self) -> None:
        super().__init__()
        self.methods = {RANGE: Method(RANGE, False, False, lambda call, _: call.reply(b""))}

    def condition(self) -> Condition:
        return Condition(write_problem="no write has committed for 3 s")


@pytest.mark.parametrize(
    ("target", "status", "end"),
    [
        ("/health", 503, b'"reason":"WRITE ERROR:no write has committed for 3 s"}\n'),
        ("/readyz", 503, b"[+]non_learner ok\n[-]writable failed: no write has committed for 3 s\n\n"),
        ("/readyz?exclude=writable", 200, b"ok\n"),
        ("/health?serializable=true", 200, b'"reason":""}'),
        ("/livez", 200, b"ok\n"),
    ],
)
def test_a_member_whose_writes_do_not_commit_is_alive_and_not_ready(target: str, status: int, end: bytes) -> None:
    bench = Bench(Stalled())
    bench.send(b"GET %s HTTP/1.1\r\nhost: x\r\n\r\n" % target.encode())
    [(answered, body)] = bench.answers()
    assert (answered, body[-len(end) :]) == (status, end)


@pytest.mark.parametrize(
    ("target", "status"), [("/health", 503), ("/health?serializable=true", 503), ("/readyz", 503), ("/livez", 200)]
)
def test_repairing_member_is_alive_and_not_ready(target, status):
    member = Stalled()
    member.condition = lambda: Condition(is_repairing=True)
    bench = Bench(member)
    bench.send(b"GET %s HTTP/1.1\r\nhost: x\r\n\r\n" % target.encode())
    assert [answered for answered, _ in bench.answers()] == [status]

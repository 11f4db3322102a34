"""`trimaran doctor` against real members: each finding is provoked, and healthy clusters have none."""

from __future__ import annotations

import json
import os
import re
import shutil
import ssl
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from pathlib import Path
from urllib.request import urlopen

import pytest
import trio
import trustme
from click.testing import CliRunner, Result

import trimaran
from tests import servers
from tests.build import python_path
from tests.plugins.order.cluster import cluster_over
from tests.plugins.order.server import one_postgres
from tests.plugins.pages.console.gateway import Gateway
from tests.system.cluster.client import Client
from tests.system.cluster.harness import Cluster, cluster_of, wait_for
from tests.system.cluster.proxy import Policy, Rule
from trimaran.hooks.wrapper import ForwardingLog, Wrapper, WrapperPlugin
from trimaran_cli import main
from trimaran_cli.checkup import probes, survey, visits
from trimaran_cli.ctl.doctor import doctor
from trimaran_support.tcp_frontend import tcp_frontend

pytestmark = [pytest.mark.long, pytest.mark.cluster]

#: These depend on how busy the machine is.
LOAD = ("--skip", "syncs")
#: For tests in which every member responds.
PATIENT = ("--dial-timeout", "30s", "--command-timeout", "30s")


@pytest.fixture
def no_interval(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only members that follow another need the time between the readings."""
    monkeypatch.setattr(survey, "INTERVAL_S", 0.0)


without_followers = pytest.mark.usefixtures("no_interval")


def run(endpoints: str, *flags: str) -> Result:
    words = ["--endpoints", endpoints, "--dial-timeout", "1s", *flags]
    return CliRunner().invoke(doctor, words, catch_exceptions=False)


class Report:
    """`found` has the findings of each check as one text."""

    def __init__(self, endpoints: str, *flags: str) -> None:
        result = run(endpoints, "-w", "json", *LOAD, *flags)
        assert result.stdout, result.stderr
        self.json = json.loads(result.stdout)
        assert result.exit_code == (0 if self.json["healthy"] else 1)
        self.not_checked = "\n".join(self.json["not_checked"])
        self.found: dict[str, str] = {}
        for each in self.json["findings"]:
            text = f"{each['severity']}: {each['summary']}: {each['evidence']}\n"
            self.found[each["check"]] = self.found.get(each["check"], "") + text


def addresses(cluster: Cluster, *names: str) -> str:
    return ",".join(cluster.members[name].address for name in names or cluster.names)


def metric(url: str, name: str) -> float | None:
    with urlopen(f"{url}/metrics", timeout=10) as response:
        found = re.search(rf"^{name} (\S+)", response.read().decode(), re.MULTILINE)
    return float(found[1]) if found else None


def enable_auth(endpoint: str) -> None:
    """With the users root:r and u:u."""
    for command in ("user add u:u", "user add root:r", "user grant-role root root", "auth enable"):
        assert CliRunner().invoke(main, ["--endpoints", endpoint, *command.split()]).exit_code == 0


def fake_clock(path: Path, offset: str) -> dict[str, str]:
    """Set the wall clock of the processes with the returned environment, within a second if they are running."""
    servers.require_tool("faketime")
    path.with_suffix(".new").write_text(offset + "\n")
    path.with_suffix(".new").replace(path)
    return {
        "LD_PRELOAD": str(next(Path("/usr/lib").glob("*/faketime/libfaketime.so.1"))),
        "FAKETIME_TIMESTAMP_FILE": str(path),
        "FAKETIME_CACHE_DURATION": "1",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        "DONT_FAKE_MONOTONIC": "1",
    }


def issue(authority: trustme.CA, path: Path, days_left: int) -> str:
    """A file with a certificate for one year, and its key."""
    end = datetime.now(UTC) + timedelta(days=days_left, hours=1)
    issued = authority.issue_cert("localhost", "127.0.0.1", not_before=end - timedelta(days=365), not_after=end)
    issued.private_key_and_cert_chain_pem.write_to_path(path)
    return str(path)


def test_cluster_is_followed_from_health_to_the_loss_of_its_quorum() -> None:
    with cluster_of(3, memory=True) as cluster:
        result = run(addresses(cluster, "m1"), *LOAD)
        assert (result.exit_code, result.output) == (0, "No problems found on 3 members.\n")

        for _ in range(6):
            leader, successor = cluster.wait_leader(), cluster.followers()[0]
            cluster.client(leader).move_leader(cluster.members[successor].id)
        leader = cluster.wait_leader()
        cut, other = cluster.followers()
        added = cluster.add(through=leader, learner=True)
        cluster.network.set([cut], [leader, other], Policy(Rule.REFUSED))
        cluster.network.set([leader, other], [cut], Policy(Rule.REFUSED))
        cluster.client(leader).put(b"k", b"v")
        wait_for("the member misses its leader", lambda: not cluster.client(cut).status().leader)
        found = Report(addresses(cluster, leader)).found
        assert list(found) == ["leader", "down", "behind", "elections"]
        assert f"critical: the leader is unreachable from {cut}:" in found["leader"]
        assert f"member {added.id:x} was added but has not started" in found["down"]
        assert f"member {cut} is behind" in found["behind"]

        cluster.kill(leader)
        cluster.pause(other)
        report = Report(addresses(cluster, other, leader, cut), "--command-timeout", "2s")
        assert "the cluster has no leader" in report.found["leader"]
        assert f"member {leader} is down" in report.found["down"]
        assert f"member {other} is down" in report.found["down"]
        assert "endpoints" not in report.found


@without_followers
def test_cluster_with_auth_is_checked_without_a_quorum_for_the_login() -> None:
    with cluster_of(2, memory=True) as cluster:
        enable_auth(addresses(cluster, "m1"))
        cluster.kill("m2")
        url = f"http://{addresses(cluster, 'm1')}"
        wait_for("the leader is lost", lambda: metric(url, "etcd_server_has_leader") == 0)
        report = Report(url, "--user", "root:r", "--command-timeout", "1s")
    assert list(report.found) == ["leader", "down"]
    assert f"member {cluster.members['m2'].id:x} is down" in report.found["down"]
    assert report.not_checked.endswith("(the login timed out; it needs a quorum)")


def test_member_with_another_clock_version_and_settings_is_named(tmp_path: Path) -> None:
    release = tmp_path / "trimaran-0.0.1.dist-info"
    installed = next(each for each in trimaran_distributions() if (each / "entry_points.txt").exists())
    shutil.copytree(installed, release)
    (release / "METADATA").write_text("Metadata-Version: 2.1\nName: trimaran\nVersion: 0.0.1\n")
    with cluster_of(3, memory=True, start=False) as cluster:
        odd = cluster.members["m2"]
        odd.flags = ["--max-txn-ops", "64"]
        odd.environment = fake_clock(tmp_path / "clock", "-30")
        odd.environment["PYTHONPATH"] = f"{tmp_path}{os.pathsep}{python_path()}"
        cluster.members["m3"].flags = ["--listen-peer-urls", f"http://0.0.0.0:{cluster.members['m3'].peer_port}"]
        cluster.start()
        found = Report(addresses(cluster, "m2")).found
    assert list(found) == ["listeners", "clocks", "versions", "settings"]
    assert "can act as a member: peers need no certificate or key at http://0.0.0.0:" in found["listeners"]
    assert found["clocks"].count("\n") == 1
    assert "the clock of m2 is off" in found["clocks"]
    assert "trimaran 0.0.1 on m2" in found["versions"]
    assert "--max-txn-ops: 128 on m1, m3; 64 on m2" in found["settings"]


def trimaran_distributions() -> list[Path]:
    return [path for folder in sys.path for path in Path(folder).glob("trimaran-*.dist-info")]


@pytest.mark.parametrize("make", [servers.trimaran, servers.etcd])
@without_followers
def test_filling_store_is_reported_up_to_its_alarm(make, tmp_path: Path) -> None:
    server = make(tmp_path, "--quota-backend-bytes", "8000000")
    if server.kind == "trimaran":
        server.command += ["--storage", "memory"]  # SQLite's size varies with its WAL
        server.command += ["--auto-compact-when-full=false"]
    with servers.running(server), trimaran.connect_blocking(server.url) as client:
        first, *others = run(server.url, *LOAD).output.splitlines()
        assert first == f"No problems found{' in what could be checked' * (server.kind == 'etcd')} on 1 member."
        gap = "Not checked: most settings, listen addresses, CA certificates (the server has no diagnostics service)"
        assert others == ([gap] if server.kind == "etcd" else [])

        def is_refused() -> bool:
            try:
                client.put("k", os.urandom(30_000))
            except trimaran.errors.NoSpace:
                return True
            return False

        while not is_refused():
            pass
        wait_for("the alarm is raised", lambda: client.maintenance.status().errors)
        found = Report(server.url).found
    assert list(found) == ["alarms", "quota", "history"]
    assert "critical: a NOSPACE alarm is active, so writes are rejected: raised for default" in found["alarms"]
    assert "of 8.0 MB" in found["quota"]
    assert "the number of keys is 1, and there has been no compaction" in found["history"]


@pytest.mark.parametrize("make", [servers.trimaran, servers.etcd])
@without_followers
def test_public_client_port_is_reported_until_auth_is_enabled(make, tmp_path: Path) -> None:
    server = make(tmp_path, "--bcrypt-cost", "4")
    public = f"http://0.0.0.0:{server.port}"
    server.command = [public if each == server.url else each for each in server.command]
    with servers.running(server):
        assert f"no password or certificate at {public} (default)" in Report(server.url, *PATIENT).found["listeners"]
        enable_auth(server.url)
        assert Report(server.url, *PATIENT, "--user", "root:r").found == {}
        assert run(server.url, *PATIENT, "--user", "root:wrong").exit_code == 2
        if server.kind == "trimaran":
            report = Report(server.url, *PATIENT)
            assert report.found == {}
            assert "user name is empty; run this as an administrator" in report.not_checked
            report = Report(server.url, *PATIENT, "--user", "u:u")
            assert report.found == {}
            assert report.not_checked.endswith("permission denied; run this as an administrator)")


@without_followers
def test_member_that_denies_its_status_is_not_taken_to_hang(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its metrics arrive after the denial, and after the time that a hanging member gets."""
    statuses, status, scrape = trio.Semaphore(0), visits.Visitor._status, probes.scrape

    async def counted_status(*arguments):
        try:
            return await status(*arguments)
        finally:
            statuses.release()

    async def late_scrape(*arguments):
        await statuses.acquire()
        return await scrape(*arguments)

    monkeypatch.setattr(visits.Visitor, "_status", counted_status)
    monkeypatch.setattr(probes, "scrape", late_scrape)
    monkeypatch.setattr(visits, "_GRACE_S", float("-inf"))
    with servers.running(servers.trimaran(tmp_path, "--bcrypt-cost", "4")) as server:
        enable_auth(server.url)
        assert Report(server.url, *PATIENT).found == {}


@without_followers
def test_authorizer_plugin_protects_a_public_client_port(tmp_path: Path) -> None:
    policy = tmp_path / "policy.toml"
    role = '[roles.all]\nanonymous = true\nadmin = true\nallow = [{{ prefix = "{}", access = "read" }}]\n'
    for prefix, checks in (("public/", []), ("", ["listeners"])):
        policy.write_text(role.format(prefix))
        url, settings = f"http://127.0.0.1:{servers.free_port()}", {"authorization": "policy", "policy_file": policy}
        with node(tmp_path / str(len(prefix)), url.replace("127.0.0.1", "0.0.0.0"), **settings):
            report = Report(url)
        assert (list(report.found), report.not_checked) == (checks, "")


@without_followers
def test_public_port_of_a_second_frontend_is_reported(tmp_path: Path) -> None:
    url, public = f"http://127.0.0.1:{servers.free_port()}", "tcp://0.0.0.0:0"
    options = {"frontend.second": {"listen-urls": f"tcp://127.0.0.1:0, {public}"}}
    with node(tmp_path, url, frontend=["etcd", tcp_frontend("second", "", pytest.fail)], plugin_options=options):
        assert f"no password or certificate at {public} (default)" in Report(url).found["listeners"]


def faulty_disk(delay) -> WrapperPlugin:
    """Calls `delay` before each write of the key "fault" to the log."""

    class Log(ForwardingLog):
        def append(self, entries, hard_state):
            if any(b"\x05fault" in entry.data for entry in entries):
                delay()
            self.inner.append(entries, hard_state)

    class Faulty(Wrapper):
        def wrap_log(self, log):
            return Log(log)

    return WrapperPlugin("faulty", "delays syncs", lambda _: Faulty())


@without_followers
def test_hung_disk_is_reported_as_stalled_writes(tmp_path: Path) -> None:
    url, repaired = f"http://127.0.0.1:{servers.free_port()}", threading.Event()
    settings = {"storage": "sqlite", "heartbeat_interval": 50, "election_timeout": 250}
    with node(tmp_path, url, wrappers=[faulty_disk(repaired.wait)], **settings) as member, ThreadPoolExecutor() as pool:
        try:
            # A small write would be made on the member's own thread, and freeze the whole member.
            write = pool.submit(member.put, "fault", bytes(300_000))
            wait_for("writes stall", lambda: metric(url, "trimaran_writes_stalled"))
            found = Report(url).found
        finally:
            repaired.set()
        # The report can take longer than the write's timeout. The write is applied in either case.
        assert isinstance(write.exception(), trimaran.errors.Timeout | None)
        wait_for("the write is applied", lambda: member.get("fault"))
    assert found == {"writes": "critical: writes do not commit: trimaran_writes_stalled is 1 on default\n"}


def node(directory: Path, url: str, storage: str = "memory", **settings):
    return trimaran.open_node_blocking(data_dir=directory, storage=storage, listen_client_urls=url, **settings)


@without_followers
def test_slow_disk_is_reported_without_secrets_in_the_description(tmp_path: Path) -> None:
    url, slow = f"http://127.0.0.1:{servers.free_port()}", faulty_disk(lambda: time.sleep(0.3))
    with node(tmp_path / "data", url, wrappers=[slow], backup_url=str(tmp_path / "secret")) as member:
        for _ in range(3):
            member.put("fault", b"")
        result = run(url)
        with urlopen(f"{url}/v3/diagnostics/describe", b"{}") as response:
            described = json.load(response)["descriptions"][0]["json"]
    assert result.exit_code == 1
    assert result.output.startswith("WARNING: disk syncs on default are slow [syncs]\n  Evidence: ")
    assert "\n  Next: move the data" in result.output
    assert json.loads(described)["settings"]["--backup-url"] == "set"
    assert str(tmp_path) not in described


@without_followers
def test_backup_that_cannot_be_updated_becomes_stale(tmp_path: Path) -> None:
    archive = tmp_path / "archive"
    server = servers.trimaran(tmp_path, "--backup-url", str(archive), "--backup-interval", "100ms")
    server.environment = fake_clock(tmp_path / "clock", "+0")

    with servers.running(server), trimaran.connect_blocking(server.url) as client:
        wait_for("the first backup", lambda: metric(server.url, "trimaran_backup_newest_timestamp_seconds"))
        assert Report(server.url).found == {}
        archive.rename(tmp_path / "moved")
        archive.write_text("not a directory")
        client.put("k", b"v")
        wait_for("the backup fails", lambda: metric(server.url, "trimaran_backup_failures_total"))
        fake_clock(tmp_path / "clock", "+3h")
        assert wait_for("the clock is set", lambda: Report(server.url).found) == {
            "backup": "critical: the backup is stale: the leader, default, last updated the archive 3 hours ago\n"
        }


@pytest.mark.parametrize("kind", ["trimaran", "etcd"])
@without_followers
def test_expiring_certificates_are_reported_and_mutual_tls_protects_public_ports(kind: str, tmp_path: Path) -> None:
    authority, ca = trustme.CA(), str(tmp_path / "ca.pem")
    authority.cert_pem.write_to_path(ca)
    own, peer, user = (issue(authority, tmp_path / f"{days}.pem", days) for days in (10, 5, 20))
    context = ssl.create_default_context(cafile=ca)
    context.load_cert_chain(user)
    port, peer_port = servers.free_port(), servers.free_port()
    url, peer_url = f"https://127.0.0.1:{port}", f"https://127.0.0.1:{peer_port}"
    command = [servers.require_tool("etcd")] if kind == "etcd" else [sys.executable, "-m", "trimaran", "serve"]
    command += ["--listen-client-urls", f"https://0.0.0.0:{port}", "--advertise-client-urls", f"https://0.0.0.0:{port}"]
    command += ["--listen-peer-urls", f"https://0.0.0.0:{peer_port}", "--initial-advertise-peer-urls", peer_url]
    command += ["--initial-cluster", f"default={peer_url}"]
    for side, file in (("", own), ("peer-", peer)):
        command += [f"--{side}cert-file", file, f"--{side}key-file", file, f"--{side}trusted-ca-file", ca]
    with servers.running(servers.Server(kind, command, url, tmp_path, context)):
        report = Report(url, "--cacert", ca, "--cert", user, "--key", user)
    sources = [f"at {peer_url}", f"at {url}"] if kind == "etcd" else ["of --peer-cert-file", "of --cert-file"]
    assert [each["evidence"] for each in report.json["findings"]] == [
        f"the certificate {source} expires in {days} days"
        for source, days in zip([*sources, "of --cert"], (5, 10, 20), strict=True)
    ]
    assert "anonymous" not in report.not_checked


def test_etcd_cluster_is_checked_from_one_endpoint(tmp_path: Path) -> None:
    peers = {name: f"http://127.0.0.1:{servers.free_port()}" for name in ("e1", "e2")}
    members = []
    for name, peer in peers.items():
        flags = ["--name", name, "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]
        flags += ["--initial-cluster", ",".join(map("=".join, peers.items()))]
        members.append(servers.etcd(tmp_path / name, *flags, "--quota-backend-bytes", f"{name[1]}000000000"))
    first, second = members
    with ExitStack() as stack:
        for each in members:
            each.launch()
            stack.callback(each.kill)
        for each in members:
            each.wait_healthy()
        assert Report(first.url).found == {
            "settings": "warning: the members differ in --quota-backend-bytes: 1000000000 on e1; 2000000000 on e2\n"
        }
        second.kill()
        with Client(first.address) as client:
            wait_for("the leader is lost", lambda: not client.status().leader)
        report = Report(first.url, "--user", "root:r", "--command-timeout", "1s")
    assert list(report.found) == ["leader", "down"]
    assert f"member e2 is down or unreachable: {second.url}: connection refused" in report.found["down"]


def test_cluster_on_postgresql_is_healthy_until_its_database_stops() -> None:
    with one_postgres() as database, cluster_over(database.dsn(), "doctor", 2) as cluster:
        wait_for("both members are listed", lambda: len(cluster.client("m1").members()) == 2)
        result = run(addresses(cluster, "m1"), *LOAD)
        assert (result.exit_code, result.output) == (0, "No problems found on 2 members.\n")
        database.kill()
        wait_for("the outage is noticed", lambda: not any(cluster.client(n).status().leader for n in cluster.names))
        found = Report(addresses(cluster, "m1")).found
        console = Gateway(f"http://{cluster.members['m1'].address}")
        health = json.loads(console.call("services/trimaran.Console/Health")["json"])
    assert list(found) == ["leader"]
    assert "critical: the database is unavailable to m1, m2" in found["leader"]
    assert [each["check"] for each in health["findings"] if each["check"] not in LOAD] == ["leader"]
    assert health["not_checked"] == ["member m2 (members reach each other through the database)"]


@without_followers
def test_dead_endpoints_and_those_of_another_cluster_are_reported(tmp_path: Path) -> None:
    one, two, dead = (f"unix://{tmp_path}/{name}" for name in ("one", "two", "dead"))
    with node(tmp_path / "a", one), node(tmp_path / "b", two, initial_cluster_token="other"):
        found = Report(f"{dead},{one},{two}").found
    assert list(found) == ["endpoints"]
    assert "critical: the endpoints belong to different clusters" in found["endpoints"]
    assert f"warning: endpoint {dead} does not respond" in found["endpoints"]
    result = run(dead)
    assert (result.exit_code, result.stdout) == (2, "")
    assert result.stderr.startswith(f"Error: no endpoint responds: {dead}: no such file")


def test_members_that_were_forced_separately_are_reported(tmp_path: Path) -> None:
    peers = {name: f"http://127.0.0.1:{servers.free_port()}" for name in "ab"}
    endpoints = ",".join(f"unix://{tmp_path}/{name}.sock" for name in peers)

    def member(name, **settings):
        cluster = ",".join(map("=".join, peers.items()))
        own = {"name": name, "listen_peer_urls": peers[name], "initial_advertise_peer_urls": peers[name]}
        return node(
            tmp_path / name, f"unix://{tmp_path}/{name}.sock", "sqlite", initial_cluster=cluster, **own, **settings
        )

    with ThreadPoolExecutor() as pool, ExitStack() as stack:
        first, _ = map(stack.enter_context, pool.map(member, peers))
        first.put("k", b"")
        assert "endpoints" not in Report(endpoints, *PATIENT).found
    for name in peers:
        member(name, force_new_cluster=True).close()
    with member("a"), member("b"):
        assert "one cluster ID, but belong to separate clusters" in Report(endpoints, *PATIENT).found["endpoints"]


@without_followers
def test_member_that_cannot_describe_itself_is_not_down(tmp_path: Path) -> None:
    """Like one of an older release. It has no client URL, so it can be reached only through its peer."""
    peers = {name: f"http://127.0.0.1:{servers.free_port()}" for name in ("new", "old")}
    url, cluster = f"http://127.0.0.1:{servers.free_port()}", ",".join(map("=".join, peers.items()))

    def opened(name: str, **settings):
        urls = {"listen_peer_urls": peers[name], "initial_advertise_peer_urls": peers[name], "initial_cluster": cluster}
        return stack.enter_context(trimaran.open_node_blocking(name=name, data_dir=tmp_path / name, **urls, **settings))

    with ExitStack() as stack, ThreadPoolExecutor(1) as pool:
        old = pool.submit(opened, "old", default_services=())
        new = opened("new", listen_client_urls=url)
        old.result()
        new.get("any")
        result = run(url, "--skip", "behind")
    assert result.exit_code == 0, result.output
    assert "member old, which is connected to the others" in result.output


@pytest.mark.parametrize("days_left", [(-2, 9), (9, -2)], ids=["member", "user"])
def test_expired_certificate_that_prevents_connecting_names_cluster_renew(days_left, tmp_path: Path) -> None:
    authority, ca = trustme.CA(), str(tmp_path / "ca.pem")
    authority.cert_pem.write_to_path(ca)
    own, user = (issue(authority, tmp_path / f"{days}.pem", days) for days in days_left)
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.load_cert_chain(tmp_path / "9.pem")
    url = f"https://127.0.0.1:{servers.free_port()}"
    command = [sys.executable, "-m", "trimaran", "serve", "--listen-client-urls", url, "--advertise-client-urls", url]
    command += ["--listen-peer-urls", f"http://127.0.0.1:{servers.free_port()}"]
    command += ["--cert-file", own, "--key-file", own, "--trusted-ca-file", ca]
    with servers.running(servers.Server("trimaran", command, url, tmp_path, context)):
        assert "trimaran cluster renew" in run(url, "--cacert", ca, "--cert", user, "--key", user).stderr

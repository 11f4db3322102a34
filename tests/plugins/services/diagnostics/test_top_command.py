"""`trimaran top` and `trimaran list` against real servers."""

import json
import os
import pty
import signal
import subprocess
import sys
import termios

import pytest

from tests.apps.cli.ctl import process, trimaran
from tests.servers import ETCD, child_environment, etcd, running
from tests.servers import trimaran as trimaran_server
from trimaran import connect_blocking


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with running(trimaran_server(tmp_path_factory.mktemp("server"))) as started:
        yield started


def listed(server, noun, *words):
    done = trimaran(server, "list", noun, "-w", "json", *words)
    assert done.code == 0, done.err
    return json.loads(done.out)[noun]


def test_lists_lead_from_a_key_to_its_client(server):
    with connect_blocking([server.url]) as client, client.watch_prefix("/jobs/"), client.watch("/other"):
        lease = client.lease_grant(600).id
        client.lease_grant(600)
        client.put("/jobs/lock", b"", lease=lease)
        (held,) = listed(server, "leases", "/jobs/", "--prefix")
        assert (held["id"], held["keys"], held["member"]) == (f"{lease:016x}", ["/jobs/lock"], "default")
        assert not trimaran(server, "list", "leases", "/jobs/", "--prefix").err
        client.put("/jobs/plain", b"")
        assert "without a lease: 1." in trimaran(server, "list", "leases", "/jobs/", "--prefix").err
        assert held["id"] in trimaran(server, "lease", "list").out
        (watch,) = listed(server, "watches", "/jobs/lock")
        assert (watch["key"], watch["address"]) == ("/jobs/", held["address"])
        (connection,) = listed(server, "connections", "--client", held["address"])
        assert connection["watches"] == 2
        assert "prefix /jobs/" in trimaran(server, "list", "watches", "-w", "table").out
        assert "Showing 1 of 2 leases" in trimaran(server, "list", "leases", "--limit", "1").err
        assert trimaran(server, "list", "leases", "--client", "nobody").out == "No leases found.\n"


def test_command_timeout_does_not_include_the_window(server):
    done = trimaran(server, "top", "--once", "--interval", "1.1s", "--command-timeout", "1s")
    assert (done.code, done.err) == (0, "")


@pytest.mark.long
@pytest.mark.cluster
def test_live_view_survives_a_restart_and_ends_on_ctrl_c(server):
    with process(server, "top", "--interval", "100ms", "-w", "json") as top:
        assert json.loads(top.stdout.readline())["members"][0]["name"] == "default"
        server.kill()
        assert "Retrying" in top.stderr.readline()
        server.start()
        with connect_blocking([server.url]) as client:
            while '"/after"' not in top.stdout.readline():
                assert top.poll() is None
                for _ in range(20):
                    client.get("/after")
        top.send_signal(signal.SIGINT)
        assert "Traceback" not in top.communicate()[1]
        assert top.returncode == 0


@pytest.mark.long
@pytest.mark.cluster
@pytest.mark.parametrize("ending", ["q", signal.SIGINT, signal.SIGTERM])
def test_live_view_redraws_on_a_terminal_and_restores_it(server, ending):
    ours, theirs = pty.openpty()
    before = termios.tcgetattr(theirs)
    command = [sys.executable, "-m", "trimaran", "top", "--interval", "100ms", "--endpoints", server.url]
    with subprocess.Popen(command, stdin=theirs, stdout=theirs, env=child_environment() | {"TERM": "xterm"}) as top:
        shown = b""
        try:
            while shown.count(b"\x1b[J") < 2:
                shown += os.read(ours, 4096)
            assert termios.tcgetattr(theirs) != before
            if ending == "q":
                os.write(ours, b"xq")
            else:
                top.send_signal(ending)
            top.wait(60)
        finally:
            top.kill()
    assert termios.tcgetattr(theirs) == before
    os.close(ours)
    os.close(theirs)
    assert b"Per second" in shown.split(b"\x1b[H")[2]
    assert top.returncode == 0


@pytest.mark.parametrize("kind", [ETCD, "trimaran"])
def test_server_without_the_service_is_reported(kind, tmp_path):
    with running(etcd(tmp_path) if kind == "etcd" else trimaran_server(tmp_path, "--default-services", "")) as started:
        for words in ("top --once", "list leases"):
            done = trimaran(started, *words.split())
            assert (done.code, "it is etcd, an older trimaran, or lacks the service" in done.err) == (1, True)

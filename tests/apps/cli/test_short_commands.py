"""Short commands run without an event loop, and start again with the whole client only if that is safe."""

import errno
import os
import socket
import ssl
import subprocess
import sys
from functools import partial
from types import SimpleNamespace

import pytest
import trustme
from click.testing import CliRunner

import trimaran
from tests import servers
from tests.apps.cli import ctl
from trimaran.api import errors
from trimaran_cli import main
from trimaran_cli.ctl import session
from trimaran_client.process.system import SYSTEM
from trimaran_client.remote import thread_dialling
from trimaran_client.remote.failures import ConnectionLost
from trimaran_client.remote.thread_connection import ThreadConnection

pytestmark = pytest.mark.posix

#: Runs each argument as a command. A busy machine must not make it give up on a connection.
PROGRAM = """
import sys, trimaran_cli, trimaran_client.remote.thread_dialling as dialling
dialling.PATIENCE_S = 60
for line in sys.argv[1:]:
    trimaran_cli.main([*line.split(), "--dial-timeout=60s", "--command-timeout=60s"], standalone_mode=False)
print(sorted({"trio", "anyio", "asyncio", "pluggy", "ssl"} & sys.modules.keys()))
"""
COMMANDS = (
    *("put a 1", "get a", "get a --prefix -w json", "txn", "del a", "member list"),
    *("lease grant 60", "lease list", "lease timetolive 7b", "lease keep-alive --once 7b", "lease revoke 7b"),
    *("endpoint health", "endpoint status", "endpoint hashkv"),
)


def loaded_by_commands(client, **flags):
    variables = {f"ETCDCTL_{name.upper()}": str(value) for name, value in flags.items()}
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, *COMMANDS],
        env=servers.child_environment() | variables,
        input='value("a") = "1"\n\nput b 2\n\n\n',
        capture_output=True,
        text=True,
        check=False,
    )
    assert (done.returncode, done.stderr) == (0, "")
    assert "lease 000000000000007b keepalived with TTL(600)" in done.stdout
    assert (client.get("a"), client.get("b").value) == (None, b"2")
    return done.stdout.splitlines()[-1]


def test_on_an_open_directory_they_load_no_event_loop(tmp_path):
    with trimaran.open_store_blocking(tmp_path) as store:
        store.lease_grant(600, lease_id=0x7B)
        assert loaded_by_commands(store, endpoints=tmp_path) == "[]"


def test_with_tls_a_user_and_three_endpoints_they_load_no_event_loop(tmp_path):
    authority, trusted = trustme.CA(), ssl.create_default_context()
    authority.configure_trust(trusted)
    authority.cert_pem.write_to_path(ca_file := tmp_path / "ca.pem")
    authority.issue_cert("127.0.0.1", "localhost").private_key_and_cert_chain_pem.write_to_path(
        own := tmp_path / "own.pem"
    )
    member = servers.trimaran(tmp_path, f"--cert-file={own}", f"--key-file={own}", "--bcrypt-cost=4", tls=trusted)
    urls = [member.url, f"https://localhost:{servers.free_port()}", f"https://127.0.0.1:{servers.free_port()}"]
    member.command.append(f"--listen-client-urls={','.join(urls)}")
    with servers.running(member):
        for words in ("user add root:secret", "user grant-role root root", "auth enable"):
            assert ctl.trimaran(member, *words.split(), f"--cacert={ca_file}").code == 0
        with trimaran.connect_blocking(member.url, ca_file=ca_file, user="root", password="secret") as client:
            client.lease_grant(600, lease_id=0x7B)
            assert loaded_by_commands(client, endpoints=",".join(urls), cacert=ca_file, user="root:secret") == "['ssl']"


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    with servers.running(servers.trimaran(tmp_path_factory.mktemp("member"), "--storage=memory")) as running:
        yield running


@pytest.fixture
def restarts(monkeypatch):
    """Has an item for each command that has started again with the whole client."""
    seen, run = [], session.run
    monkeypatch.setattr(session, "run", lambda *args: (seen.append(args), run(*args))[1])
    return seen


def version_of(member, key):
    with trimaran.connect_blocking(member.url) as client:
        return client.get(key).version


def test_endpoint_that_is_down_is_skipped(member, restarts, monkeypatch):
    monkeypatch.setattr(thread_dialling, "PATIENCE_S", 60)
    both = SimpleNamespace(url=f"127.0.0.1:{servers.free_port()},{member.url}")
    assert ctl.trimaran(both, "put", "down", "1") == (0, "OK\n", "")
    assert not restarts


def test_silent_endpoint_is_left_to_the_whole_client(member, restarts, monkeypatch):
    monkeypatch.setattr(thread_dialling, "PATIENCE_S", 0.05)
    monkeypatch.setattr(SYSTEM.random, "sample", lambda urls, _count: urls)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        both = SimpleNamespace(url=f"127.0.0.1:{silent.getsockname()[1]},{member.url}")
        assert ctl.trimaran(both, "put", "silent", "1") == (0, "OK\n", "")
    assert (len(restarts), version_of(member, "silent")) == (1, 1)


def test_write_whose_response_is_lost_is_not_sent_again(member, restarts, monkeypatch):
    call = ThreadConnection.call
    monkeypatch.setattr(thread_dialling, "PATIENCE_S", 60)
    monkeypatch.setattr(ThreadConnection, "call", lambda *args: call(*args) and ConnectionLost(member.url, "reset"))
    outcome = ctl.trimaran(member, "put", "lost", "1")
    assert outcome == (
        1,
        "",
        f"Error: {member.url}: reset\nNext: the request may have been applied: check before you retry\n",
    )
    assert (len(restarts), version_of(member, "lost")) == (0, 1)
    assert ctl.trimaran(member, "get", "lost") == (0, "lost\n1\n", "")


def test_network_error_after_sending_says_that_the_write_may_have_been_applied(member, monkeypatch):
    def cut_off(connection, *arguments):
        monkeypatch.setattr(type(connection.socket), "recv", staticmethod(partial(os.read, -1)))
        return call(connection, *arguments)

    call = ThreadConnection.call
    monkeypatch.setattr(thread_dialling, "PATIENCE_S", 60)
    monkeypatch.setattr(ThreadConnection, "call", cut_off)
    status, _, shown = ctl.trimaran(member, "put", "cut off", "1")
    assert status == 1
    assert "the request may have been applied" in shown
    assert os.strerror(errno.EBADF) in shown


def test_write_that_was_refused_for_now_is_repeated(member, restarts, monkeypatch):
    monkeypatch.setattr(ThreadConnection, "call", lambda *_: errors.NoLeader())
    assert ctl.trimaran(member, "put", "later", "1") == (0, "OK\n", "")
    assert (len(restarts), version_of(member, "later")) == (1, 1)


def test_password_is_asked_for_once_although_the_command_starts_again(member, restarts, monkeypatch):
    monkeypatch.setattr(ThreadConnection, "call", lambda *_: errors.NoLeader())
    outcome = ctl.trimaran(member, "put", "asked", "1", "--user=ada", stdin="secret\n")
    assert (outcome.code, (outcome.out + outcome.err).count("Password"), len(restarts)) == (0, 1, 1)


def test_pings_are_never_more_frequent_than_servers_allow(member, monkeypatch):
    def note(connection, *arguments):
        intervals_s.append(connection._settings.keepalive_interval_s)
        return call(connection, *arguments)

    intervals_s, call = [], ThreadConnection.call
    monkeypatch.setattr(thread_dialling, "PATIENCE_S", 60)
    monkeypatch.setattr(ThreadConnection, "call", note)
    for flags in ([], ["--keepalive-time=1ms"], ["--keepalive-time=30s"]):
        assert ctl.trimaran(member, "put", "pinged", "1", *flags).code == 0
    assert intervals_s == [6, 6, 30]


@pytest.mark.parametrize("form", ['"{0}"', '"{0}","{0}"', '{0}, "{0}",\n'])
def test_endpoints_may_be_quoted(member, form):
    assert ctl.trimaran(SimpleNamespace(url=form.format(member.url)), "put", "quoted", "1") == (0, "OK\n", "")


@pytest.mark.parametrize("form", ['"{0}', '"{0}"x', '"{0}"\n"{0}"'])
def test_invalid_quotes_in_endpoints_are_reported(member, form):
    outcome = ctl.trimaran(SimpleNamespace(url=form.format(member.url)), "get", "quoted")
    assert (outcome.code, "invalid quotes" in outcome.err) == (1, True)


@pytest.mark.parametrize(
    ("name", "value", "overrides_endpoints"),
    [
        ("DISCOVERY_SRV", "prod.invalid", True),
        ("API", "2", True),
        ("DISCOVERY_SRV_NAME", "prod", False),
        ("ENDPOINT", "prod.invalid:2379", False),
        ("PEERS", "prod.invalid:2379", False),
    ],
)
def test_variable_that_would_choose_another_store_is_refused(member, monkeypatch, name, value, overrides_endpoints):
    variables = {f"ETCDCTL_{name}": value}
    assert ctl.trimaran(member, "get", "k", **variables).code == (128 if overrides_endpoints else 0)
    assert ctl.trimaran(member, "get", "k", **dict.fromkeys(variables, "")).code == 0
    monkeypatch.setattr("trimaran_cli.ctl.get.run_short", lambda *_: pytest.fail("it would use the default endpoint"))
    refused = CliRunner().invoke(main, ["get", "k"], env=variables | {"ETCDCTL_ENDPOINTS": None})
    assert (refused.exit_code, f"ETCDCTL_{name}" in refused.stderr) == (128, True)

"""Debian's etcdctl 3.4 manages users and roles, and logs in as them: the output is the same with trimaran and etcd."""

from __future__ import annotations

import re
import ssl
import subprocess
from pathlib import Path

import pytest
import trustme
from click.testing import CliRunner

from tests.compatibility.interop.etcdctl import etcdctl
from tests.servers import ETCDCTL_ENV, Server, etcd, require_tool, running, trimaran
from trimaran_cli import main

pytestmark = pytest.mark.long

R, U = "--user=root:pw", "--user=u:secret"

#: One session: each command uses the results of those before it.
SESSION: tuple[tuple[str, ...], ...] = (
    ("auth", "enable"),
    ("auth", "disable"),
    ("user", "list"),
    ("role", "list"),
    ("user", "add", "root:pw"),
    ("user", "add", "root:pw"),
    ("role", "add", "root"),
    ("user", "grant-role", "root", "root"),
    ("user", "add", "u:secret"),
    ("user", "add", "cert", "--no-password"),
    ("role", "add", "r"),
    ("role", "add", "r"),
    ("role", "grant-permission", "r", "read", "one"),
    ("role", "grant-permission", "r", "write", "from", "--from-key"),
    ("role", "grant-permission", "r", "readwrite", "a", "c"),
    ("role", "grant-permission", "r", "readwrite", "dir/", "--prefix"),
    ("role", "grant-permission", "r", "read", "", "--prefix"),
    ("role", "revoke-permission", "r", "", "--prefix"),
    ("role", "grant-permission", "r", "nonsense", "one"),
    ("role", "grant-permission", "x", "read", "one"),
    ("role", "get", "r"),
    ("role", "get", "x"),
    ("role", "revoke-permission", "r", "one", "two"),
    ("user", "grant-role", "u", "r"),
    ("user", "grant-role", "u", "x"),
    ("user", "get", "u"),
    ("user", "get", "u", "--detail"),
    ("auth", "enable"),
    ("get", "one"),
    ("user", "list"),
    (R, "user", "list"),
    (R, "role", "list"),
    (U, "user", "list"),
    (U, "user", "get", "u"),
    (U, "user", "get", "root"),
    (U, "role", "get", "r"),
    (R, "put", "one", "1"),
    (R, "put", "dir/x", "x"),
    (U, "get", "one"),
    (U, "put", "one", "2"),
    (U, "put", "a", "1"),
    (U, "put", "b", "1", "--prev-kv"),
    (U, "get", "a", "c"),
    (U, "get", "a", "d"),
    (U, "get", "--prefix", "dir/"),
    (U, "get", "--prefix", "dir"),
    (U, "put", "zzz", "1"),
    (U, "put", "zzz", "1", "--prev-kv"),
    (U, "get", "zzz"),
    (U, "get", "--from-key", "from"),
    (U, "del", "--from-key", "zz"),
    (U, "del", "--prefix", "dir/", "--prev-kv"),
    (U, "del", "one"),
    (U, "get", "--from-key", ""),
    (U, "lock", "dir/lock", "echo", "held"),
    (U, "member", "add", "x", "--peer-urls=http://10.0.0.1:2380"),
    (U, "endpoint", "health"),
    ("--user=u:wrong", "get", "one"),
    ("--user=nobody:x", "get", "one"),
    ("--user=cert:", "get", "one"),
    ("--user=u", "--password=secret", "get", "one"),
    (R, "user", "passwd", "u", "--interactive=false"),
    (R, "role", "revoke-permission", "r", "a", "c"),
    (U, "get", "a"),
    (R, "user", "revoke-role", "u", "r"),
    (R, "user", "revoke-role", "u", "r"),
    (U, "put", "dir/x", "1"),
    (R, "user", "delete", "u"),
    (R, "user", "delete", "u"),
    (U, "get", "a"),
    (R, "user", "delete", "root"),
    (R, "user", "revoke-role", "root", "root"),
    (R, "role", "delete", "root"),
    (R, "role", "delete", "r"),
    (R, "auth", "disable"),
    ("get", "one"),
    (R, "get", "one"),
)


def _plain(text: str, url: str) -> str:
    text = text.replace(url, "URL").replace(url.partition("://")[2], "URL")
    text = re.sub(r"took = [\d.]+[mµ]?s|/[0-9a-f]{10,}", "...", text)
    return "\n".join(line for line in text.splitlines() if not line.startswith('{"level"'))


def test_user_and_role_lifecycle_output_matches_etcd(tmp_path: Path) -> None:
    require_tool("etcdctl")
    with running(etcd(tmp_path / "etcd", "--bcrypt-cost=4")) as reference, running(trimaran(tmp_path / "ours")) as ours:
        for arguments in SESSION:
            responses = []
            for server in (reference, ours):
                # `passwd` without a terminal reads the new password from standard input.
                code, out, problems = etcdctl(server, *arguments, stdin="secret\n")
                responses.append((code, _plain(out, server.url), _plain(problems, server.url)))
            assert responses[1] == responses[0], f"etcdctl {' '.join(arguments)}"


@pytest.mark.parametrize("token", ["simple", "jwt"])
def test_etcdctl_watch_ends_when_its_permission_is_revoked(token: str, tmp_path: Path) -> None:
    """With simple tokens, and with signed tokens, which become invalid when the permission changes."""
    flags = []
    if token == "jwt":
        key = tmp_path / "key"
        key.write_bytes(bytes(range(32)))
        flags = ["--auth-token", f"jwt,sign-method=EdDSA,priv-key={key},ttl=5m"]
    with running(trimaran(tmp_path / "ours", *flags)) as ours:
        _set_up(ours)
        assert etcdctl(ours, R, "role", "grant-permission", "r", "read", "k")[0] == 0
        assert etcdctl(ours, R, "put", "k", "1")[0] == 0
        watching = _watch(ours.url)
        assert watching.stdout is not None
        assert [watching.stdout.readline() for _ in range(3)] == ["PUT\n", "k\n", "1\n"]
        assert etcdctl(ours, R, "role", "revoke-permission", "r", "k")[0] == 0
        assert etcdctl(ours, R, "put", "k", "2")[0] == 0
        out, problems = watching.communicate(timeout=60)
        assert out == ""
        assert "watch is canceled by the server" in problems


def _set_up(server: Server) -> None:
    for arguments in (
        ("user", "add", "root:pw"),
        ("user", "grant-role", "root", "root"),
        ("role", "add", "r"),
        ("role", "grant-permission", "r", "readwrite", "dir/", "--prefix"),
        ("user", "add", "u:secret"),
        ("user", "grant-role", "u", "r"),
        ("auth", "enable"),
    ):
        code, _, problems = etcdctl(server, *arguments)
        assert code == 0, problems


def test_etcd_client_renews_an_expired_token(tmp_path: Path) -> None:
    """The token has expired when the lock is released: the client gets an error, logs in again, and continues."""
    with running(trimaran(tmp_path / "ours", "--auth-token-ttl=1")) as ours:
        _set_up(ours)
        code, out, problems = etcdctl(ours, U, "lock", "dir/lock", "--", "sh", "-c", "echo held; sleep 2.5")
        assert (code, out) == (0, "held\n"), problems
        code, out, problems = etcdctl(ours, U, "get", "--prefix", "dir/", "--keys-only")
        assert (code, out.strip()) == (0, ""), problems


def test_users_are_restored_from_a_snapshot_and_enforced(tmp_path: Path) -> None:
    with running(trimaran(tmp_path / "ours")) as ours:
        _set_up(ours)
        code, _, problems = etcdctl(ours, R, "snapshot", "save", str(tmp_path / "backup"))
        assert code == 0, problems
    restored = trimaran(tmp_path / "again")
    data = str(tmp_path / "again" / "data")
    done = CliRunner().invoke(main, ["snapshot", "restore", str(tmp_path / "backup"), "--data-dir", data])
    assert done.exit_code == 0, done.output
    checked = CliRunner().invoke(main, ["check", data])
    assert "auth: on, revision 7, 2 user(s), 1 role(s)" in checked.output
    assert checked.exit_code == 0
    with running(restored):
        assert "user name is empty" in etcdctl(restored, "get", "dir/k")[2]
        assert etcdctl(restored, U, "put", "dir/k", "v")[1] == "OK\n"
        assert "permission denied" in etcdctl(restored, U, "put", "k", "v")[2]


def test_certificate_common_name_is_the_user(tmp_path: Path) -> None:
    authority = trustme.CA()
    server, client = authority.issue_cert("localhost", "127.0.0.1"), authority.issue_cert("u@x", common_name="u")
    files = {
        "ca": authority.cert_pem,
        "cert": server.cert_chain_pems[0],
        "key": server.private_key_pem,
        "u": client.private_key_and_cert_chain_pem,
    }
    for name, blob in files.items():
        blob.write_to_path(tmp_path / name)
    tls = ssl.create_default_context(cafile=str(tmp_path / "ca"))
    tls.load_cert_chain(tmp_path / "u")
    flags = [f"--cert-file={tmp_path}/cert", f"--key-file={tmp_path}/key", f"--trusted-ca-file={tmp_path}/ca"]
    with running(trimaran(tmp_path / "ours", *flags, "--client-cert-auth", tls=tls)) as ours:
        known = [f"--cacert={tmp_path}/ca", f"--cert={tmp_path}/u", f"--key={tmp_path}/u"]
        for arguments in (
            ("user", "add", "root:pw"),
            ("user", "grant-role", "root", "root"),
            ("role", "add", "r"),
            ("role", "grant-permission", "r", "readwrite", "mine"),
            ("user", "add", "u", "--no-password"),
            ("user", "grant-role", "u", "r"),
            ("auth", "enable"),
        ):
            code, _, problems = etcdctl(ours, *known, *arguments)
            assert code == 0, problems
        assert etcdctl(ours, *known, "put", "mine", "v")[1] == "OK\n"
        assert "permission denied" in etcdctl(ours, *known, "put", "theirs", "v")[2]
        assert etcdctl(ours, *known, R, "put", "theirs", "v")[1] == "OK\n", "a token comes before the certificate"


def _watch(url: str) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [require_tool("etcdctl"), "--endpoints", url, U, "watch", "k", "--rev=1"],
        env=ETCDCTL_ENV,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )

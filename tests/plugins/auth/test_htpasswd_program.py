"""Users sign in with etcdctl and the passwords that the real `htpasswd` writes, while it changes its file."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from tests.compatibility.interop.etcdctl import etcdctl
from tests.servers import ServerFailedError, require_tool, running, trimaran

pytestmark = pytest.mark.long


def htpasswd(*arguments: str) -> None:
    subprocess.run([require_tool("htpasswd"), *arguments], check=True, capture_output=True, timeout=60)


def settings(folder: Path, users: Path) -> list[str]:
    file = folder / "trimaran.toml"
    file.write_text(f'auth-passwords = "htpasswd"\n[plugins.auth.htpasswd]\nfile = "{users}"\n')
    return ["--config-file", str(file)]


def test_etcdctl_logs_in_with_passwords_from_the_file(tmp_path: Path) -> None:
    users = tmp_path / "users"
    htpasswd("-cbB", str(users), "alice", "secret")
    with running(trimaran(tmp_path / "member", *settings(tmp_path, users))) as server:
        for arguments in (
            ("user", "add", "root:stored"),
            ("user", "grant-role", "root", "root"),
            ("role", "add", "app"),
            ("role", "grant-permission", "app", "--prefix=true", "readwrite", "app/"),
            ("user", "add", "alice", "--no-password"),
            ("user", "grant-role", "alice", "app"),
            ("auth", "enable"),
        ):
            code, _, problems = etcdctl(server, *arguments)
            assert code == 0, problems
        assert etcdctl(server, "--user=alice:secret", "put", "app/k", "v")[1] == "OK\n"
        assert etcdctl(server, "--user=root:stored", "put", "k", "v")[1] == "OK\n"
        for wrong in ("alice:wrong", "root:secret", "bob:secret"):
            assert "authentication failed" in etcdctl(server, f"--user={wrong}", "get", "app/k")[2], wrong
        htpasswd("-bB", "-C", "8", str(users), "alice", "changed")
        htpasswd("-bB", str(users), "bob", "secret")
        assert etcdctl(server, "--user=alice:changed", "get", "app/k", "--print-value-only")[1] == "v\n"
        assert "authentication failed" in etcdctl(server, "--user=alice:secret", "get", "app/k")[2]
        assert "authentication failed" in etcdctl(server, "--user=bob:secret", "get", "app/k")[2], "no user here"
        htpasswd("-D", str(users), "alice")
        assert "authentication failed" in etcdctl(server, "--user=alice:changed", "get", "app/k")[2]
        log = server.log_path.read_text()
    assert "changed" not in log
    assert "$2y$" not in log


@pytest.mark.parametrize("other", ["-m", "-s", "-d", "-5"])
def test_a_member_does_not_start_with_an_unsupported_hash_format(other: str, tmp_path: Path) -> None:
    users = tmp_path / "users"
    htpasswd("-cbB", str(users), "alice", "secret")
    htpasswd("-b", other, str(users), "bob", "secret")
    with pytest.raises(ServerFailedError, match=r"line 2 has .*set the password again with `htpasswd -B FILE USER`"):
        trimaran(tmp_path / "member", *settings(tmp_path, users)).start()

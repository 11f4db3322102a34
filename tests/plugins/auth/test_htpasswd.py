"""The htpasswd plugin: which files it reads, when it reads them again, and what a check costs."""

from __future__ import annotations

import codecs
import os
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import bcrypt
import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.plugins.auth.asking import asked
from trimaran.hooks.auth import AuthError, UserPasswords
from trimaran_htpasswd import trimaran_auth
from trimaran_htpasswd.lines import FileError, read_users
from trimaran_testing.recording import KeptLog

#: By `htpasswd -nbB`: the password is "secret".
ALICE = "alice:$2y$05$Zylo6YcAnP7z2LpnrEsbg.xTbuwwltlPLsDxfbkgTLhVyzsEI8Xla"
ZOE = "zoë:$2y$05$4RL3QThEmcMZTvP6rmBx4u2G3fHgK4aYGqq9YF9kfzlEumrajfX8C"


def line(user: str, password: bytes, cost: int = 4) -> str:
    return f"{user}:{bcrypt.hashpw(password, bcrypt.gensalt(cost)).decode()}\n"


def opened(path: Path, log: KeptLog | None = None) -> UserPasswords:
    plugin = trimaran_auth()
    assert plugin.open_user_passwords is not None
    return plugin.open_user_passwords(asked(plugin, log=log, file=str(path)))


# --- files as people save them

TEXT = f"# staff\n\n{ALICE}\n  \n{ZOE}\n"


@pytest.mark.parametrize(
    "content",
    [
        TEXT.encode(),
        TEXT.strip().encode(),
        codecs.BOM_UTF8 + TEXT.encode(),
        codecs.BOM_UTF8 + f"{ALICE}\n{ZOE}".encode(),
        TEXT.replace("\n", "\r\n").encode(),
        TEXT.replace("\n", "\r").encode(),
        TEXT.replace("\n", " \t\n").encode(),
        TEXT.replace(":", " : ").encode(),
        f"{ALICE}:what follows a second colon\n{ZOE}:".encode(),
    ],
)
def test_a_file_is_read_however_it_was_saved(content: bytes) -> None:
    users = read_users(content)
    assert {name: kept.decode() for name, kept in users.hashes.items()} == dict(
        each.split(":") for each in (ALICE, ZOE)
    )
    assert users.cost_max == 5


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ("alice:$apr1$705lbzEE$3h8EBhi8tI/MLbKgr3sIt0", r"line 3 has a hash in the \$apr1\$ format \(MD5\)"),
        ("alice:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=", r"line 3 has a hash in the \{SHA\} format \(SHA-1\)"),
        ("alice:$5$KGCZQVYh3VsvuRQn$D63lkWdfCEu3XE7RF87Jled6.jyJ9ICt7nFJlDH0kR6", r"\$5\$ format \(SHA-256\)"),
        ("alice:$6$ZCZUgUb1$vGvfGjYPs7", r"\$6\$ format \(SHA-512\)"),
        ("alice:PwEmGyAOJDkYQ", "line 3 has a crypt hash, plain text or nothing instead of a bcrypt hash"),
        ("alice:secret", "line 3 has a crypt hash, plain text or nothing"),
        ("alice:", "line 3 has a crypt hash, plain text or nothing"),
        (ALICE[:-1], "line 3 has an incomplete bcrypt hash"),
        (f"{ALICE}x", "line 3 has an incomplete bcrypt hash"),
        (ALICE.replace("$05$", "$18$"), "line 3 has a bcrypt hash of cost 18, but only 4 to 17 is supported"),
        ("alice", "line 3 is not of the form USER:HASH"),
        (ALICE.removeprefix("alice"), "line 3 is not of the form USER:HASH"),
        (f"{ALICE}\n{ALICE}", "line 4 repeats the user from line 3"),
    ],
)
def test_an_invalid_line_is_reported_with_a_remedy(content: str, message: str) -> None:
    with pytest.raises(FileError, match=message) as refused:
        read_users(f"# staff\n\n{content}\n".encode())
    assert "htpasswd -B" in str(refused.value) or "remove" in str(refused.value)
    for part in content.split(":")[1:]:
        assert len(part) < 6 or part not in str(refused.value)


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (f"{ALICE}\n{ZOE}".encode("latin-1"), "line 2 is not UTF-8: save the file as UTF-8"),
        (f"{ALICE}\n".encode("utf-16-le"), "line 1 contains NUL bytes, so it is not UTF-8: save the file as UTF-8"),
        (TEXT.encode("utf-16"), "line 1 is not UTF-8: save the file as UTF-8"),
        (codecs.BOM_UTF8 + b"\n\xe9", "line 2 is not UTF-8"),
    ],
)
def test_another_encoding_is_refused(content: bytes, message: str) -> None:
    with pytest.raises(FileError, match=message):
        read_users(content)


@given(st.binary() | st.text("alice:$2y05.\r\n#\0ë").map(str.encode) | st.sampled_from([ALICE, ZOE]).map(str.encode))
def test_arbitrary_bytes_yield_checkable_hashes_or_an_error(content: bytes) -> None:
    try:
        users = read_users(content)
    except FileError:
        return
    for kept in users.hashes.values():
        assert bcrypt.checkpw(b"wrong", kept) is False


# --- a running member


def test_a_changed_file_is_reloaded_even_with_the_same_size_and_mtime(tmp_path: Path) -> None:
    path = tmp_path / "users"
    path.write_text(line("alice", b"old"))
    passwords = opened(path)
    assert passwords.verify_user("alice", b"old")
    time_ns = path.stat().st_mtime_ns
    path.write_text(line("alice", b"new"))
    os.utime(path, ns=(time_ns, time_ns))
    assert not passwords.verify_user("alice", b"old")
    assert passwords.verify_user("alice", b"new")
    path.write_text("")
    assert not passwords.verify_user("alice", b"new")


def test_an_invalid_edit_locks_no_one_out_and_is_logged_once(tmp_path: Path) -> None:
    path, log = tmp_path / "users", KeptLog()
    path.write_text(line("alice", b"secret"))
    passwords = opened(path, log)
    path.write_text(line("alice", b"new") + "bob:hunter2\n")
    for _ in range(3):
        assert passwords.verify_user("alice", b"secret")
    path.unlink()
    assert passwords.verify_user("alice", b"secret")
    reasons = [values["reason"] for event, values in log.lines if event == "htpasswd_file_refused"]
    assert len(reasons) == 2
    assert "line 2 has a crypt hash, plain text or nothing" in reasons[0]
    assert "cannot be read: No such file" in reasons[1]
    assert "hunter2" not in str(log.lines)
    path.write_text(line("alice", b"new"))
    assert passwords.verify_user("alice", b"new")


def test_every_check_takes_as_long_as_the_highest_cost_in_the_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "users"
    path.write_text(line("four", b"secret", 4) + line("five", b"secret", 5) + line("seven", b"secret", 7))
    passwords = opened(path)
    rounds: list[int] = []

    def counted(call: Any) -> Any:
        def counting(password: bytes, salt: bytes) -> Any:
            rounds.append(2 ** int(salt[4:6]))
            return call(password, salt)

        return counting

    counting = SimpleNamespace(checkpw=counted(bcrypt.checkpw), hashpw=counted(bcrypt.hashpw))
    monkeypatch.setattr("trimaran_htpasswd.passwords.bcrypt", counting)
    for user in ("four", "five", "seven", "nobody"):
        for password in (b"secret", b"wrong", b"x" * 100):
            rounds.clear()
            assert passwords.verify_user(user, password) is (user != "nobody" and password == b"secret")
            assert sum(rounds) == 2**7, user


def test_options_without_a_file_are_refused(tmp_path: Path) -> None:
    plugin = trimaran_auth()
    assert plugin.open_user_passwords is not None
    with pytest.raises(AuthError, match="No such file"):
        opened(tmp_path / "none")

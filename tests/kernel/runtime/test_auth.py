"""The auth plugins of a node: which ones it uses, when it opens them, and the limits on their work."""

from __future__ import annotations

import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import trio

from trimaran.api import errors
from trimaran.client import open_node
from trimaran.hooks.auth import AuthError, AuthOptions, AuthPlugin, Bearer
from trimaran.hooks.loader import PluginError
from trimaran.runtime.access.auth import AuthProviders, token_setting
from trimaran.runtime.access.passwords import THREADS, WAITING_MAX, OpenedPlugins
from trimaran.runtime.base.config import ConfigError, NodeConfig
from trimaran_server.services.auth import SIGN_INS_MAX
from trimaran_testing.recording import KeptLog


class SlowPasswords:
    """Password checks that wait until the test releases them; counts how many run at once."""

    decoy = b"decoy"

    def __init__(self) -> None:
        self.go = threading.Event()
        self.lock = threading.Lock()
        self.at_once = self.most_at_once = 0
        self.threads: set[str] = set()
        self.verified: list[bytes] = []

    def hash(self, password: bytes) -> bytes:
        return password[::-1]

    def verify(self, kept: bytes, password: bytes) -> bool:
        with self.lock:
            self.at_once += 1
            self.most_at_once = max(self.most_at_once, self.at_once)
            self.threads.add(threading.current_thread().name)
            self.verified.append(kept)
        assert self.go.wait(30)
        with self.lock:
            self.at_once -= 1
        return kept == password[::-1]


class NoTokens:
    survives_revisions = True

    def issue(self, user: str, auth_revision: int) -> str:
        raise AuthError("no private key: tokens are given elsewhere")

    def resolve(self, token: str) -> Bearer | None:
        return None

    def forget(self, user: str) -> None: ...

    def forget_all(self) -> None: ...


class Loop:
    """Takes the place of a node's loop: runs every job at once."""

    def in_turn(self, job: Callable[[], None]) -> None:
        job()


async def until(condition: Callable[[], bool]) -> None:
    with trio.fail_after(30):
        while not condition():
            await trio.sleep(0.001)


def providers(passwords: Any) -> AuthProviders:
    return AuthProviders(OpenedPlugins(passwords, NoTokens(), ()), Loop(), KeptLog())


def test_passwords_are_checked_on_a_bounded_number_of_threads_and_a_bounded_number_waits() -> None:
    passwords = SlowPasswords()
    answers: list[bool | errors.ApiError] = []

    async def main() -> None:
        made = providers(passwords)
        for _ in range(THREADS + WAITING_MAX + 5):
            made.verify("u", b"terces", b"secret", answers.append)
        assert [type(each) for each in answers] == [errors.RequestTooManyRequests] * 5
        await until(lambda: passwords.at_once == THREADS)
        passwords.go.set()
        await until(lambda: len(answers) == THREADS + WAITING_MAX + 5)
        await made.close()

    trio.run(main)
    assert answers[5:] == [True] * (THREADS + WAITING_MAX)
    assert passwords.most_at_once == THREADS
    assert threading.current_thread().name not in passwords.threads


def test_passwords_of_callers_that_have_left_are_not_checked():
    passwords, answers, gone = SlowPasswords(), [], threading.Event()

    async def main():
        made = providers(passwords)
        for _ in range(THREADS + 3):
            made.verify("u", b"terces", b"secret", answers.append, gone.is_set)
        await until(lambda: passwords.at_once == THREADS)
        gone.set()
        passwords.go.set()
        await until(lambda: len(answers) == THREADS + 3)
        await made.close()

    trio.run(main)
    assert answers.count(True) == THREADS


def test_passwords_of_callers_that_have_left_do_not_fill_the_queue():
    passwords, answers, gone = SlowPasswords(), [], threading.Event()

    async def main():
        made = providers(passwords)
        for _ in range(THREADS + WAITING_MAX):
            made.verify("u", b"terces", b"wrong", answers.append, gone.is_set)
        gone.set()
        made.verify("u", b"terces", b"secret", answers.append)
        passwords.go.set()
        await until(lambda: len(answers) == THREADS + WAITING_MAX + 1)
        await made.close()

    trio.run(main)
    assert answers.count(True) == 1


def test_every_sign_in_that_is_accepted_can_wait_for_a_thread():
    assert WAITING_MAX >= SIGN_INS_MAX


def test_missing_hash_is_checked_against_the_decoy() -> None:
    passwords = SlowPasswords()
    passwords.go.set()
    answers: list[bool | errors.ApiError] = []

    async def main() -> None:
        made = providers(passwords)
        made.verify("u", None, b"yoced", answers.append)
        await until(lambda: bool(answers))
        await made.close()

    trio.run(main)
    assert passwords.verified == [b"decoy"]
    assert answers == [False], "though it is the decoy's password"


class Directory:
    """Passwords of another system, by user; keeps what it is asked."""

    def __init__(self, **users: bytes) -> None:
        self.users = users
        self.asked: list[tuple[str, bytes]] = []

    def verify_user(self, user: str, password: bytes) -> bool:
        self.asked.append((user, password))
        if not self.users:
            raise AuthError("ldap.example.org does not answer")
        return self.users.get(user) == password


def verified(directory: Directory, log: KeptLog, *asked: tuple[str, bytes | None, bytes]) -> list[Any]:
    """The answers, and the hashes that the other plugin was given."""
    passwords = SlowPasswords()
    passwords.go.set()
    answers: list[Any] = []

    async def main() -> None:
        made = AuthProviders(OpenedPlugins(passwords, NoTokens(), (), directory), Loop(), log)
        for number, each in enumerate(asked, 1):
            made.verify(*each, answers.append)
            await until(lambda number=number: len(answers) == number)
        await made.close()

    trio.run(main)
    assert passwords.verified == [kept or b"decoy" for _, kept, _ in asked], "each attempt costs a check of a hash"
    return answers


def test_only_users_without_a_hash_use_external_passwords() -> None:
    directory = Directory(ann=b"secret", bob=b"secret", empty=b"")
    answers = verified(
        directory,
        KeptLog(),
        ("ann", b"", b"secret"),
        ("ann", b"", b"wrong"),
        ("ann", None, b"secret"),
        ("empty", b"", b""),
        ("bob", b"other", b"secret"),
    )
    assert answers == [True, False, False, False, False]
    assert directory.asked[:3] == [("ann", b"secret"), ("ann", b"wrong"), ("ann", b"secret")]
    assert len(directory.asked) == 5, "every failure costs as much"
    for name, password in directory.asked[3:]:
        assert name not in directory.users, "the other system hears nothing of this user"
        assert password not in (b"secret", b"")


def test_stored_hash_works_while_the_external_system_is_down() -> None:
    log = KeptLog()
    right, wrong, elsewhere = verified(
        Directory(), log, ("root", b"terces", b"secret"), ("root", b"terces", b"wrong"), ("ann", b"", b"secret")
    )
    assert right is True
    for answer in (wrong, elsewhere):
        assert answer.code == errors.StatusCode.UNAVAILABLE
        assert "ldap" not in answer.text, "it is for the log"
    assert "ldap.example.org does not answer" in str(log.lines)


def test_external_password_plugin_leaves_hashing_to_the_default(tmp_path: Path) -> None:
    directory = Directory(ann=b"secret")
    plugin = AuthPlugin("mine", "", open_user_passwords=lambda _: directory)

    async def main() -> None:
        async with open_node(storage="memory", data_dir=tmp_path, auth_passwords=plugin) as node:
            await node.auth.user_add("root", "stored")
            await node.auth.user_grant_role("root", "root")
            await node.auth.user_add("ann", no_password=True)
            await node.auth.enable()
            for name, password in (("root", "stored"), ("ann", "secret")):
                assert await node.auth.authenticate(name, password)

    trio.run(main)


class Badges(NoTokens):
    """Tokens from elsewhere: a name in brackets."""

    def resolve(self, token: str) -> Bearer | None:
        return Bearer(token[1:-1], 0) if token.startswith("<") else None


def test_password_sign_in_works_alongside_external_tokens(tmp_path: Path) -> None:
    plugin = AuthPlugin("badges", "", open_tokens=lambda _: Badges(), issues_tokens=False)

    async def main() -> None:
        async with open_node(storage="memory", data_dir=tmp_path, auth_token=plugin) as node:
            await node.auth.user_add("root", "stored")
            await node.auth.user_grant_role("root", "root")
            await node.auth.enable()
            token = await node.auth.authenticate("root", "stored")
            port = node.node.pipeline.callers.port
            assert [port.resolve(each) for each in (token, "<ann>", "ann")] == [("root", 3), ("ann", 0), None]
            assert port.tokens_local, "other members are notified of issued tokens"
            assert [port.resolve_local(each) for each in (token, "<ann>")] == [("root", 3), None]
            await node.auth.user_change_password("root", "changed")
            assert [port.resolve(each) for each in (token, "<ann>")] == [None, ("ann", 0)]

    trio.run(main)


def test_stop_does_not_wait_for_queued_password_checks() -> None:
    passwords = SlowPasswords()
    answers: list[bool | errors.ApiError] = []

    async def main() -> None:
        made = providers(passwords)
        for _ in range(20):
            made.verify("u", b"terces", b"secret", answers.append)
        await until(lambda: passwords.at_once == THREADS)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(made.close)
            await until(lambda: made._passwords._threads.closed)
            passwords.go.set()
        made.verify("u", b"terces", b"secret", answers.append)

    trio.run(main)
    assert passwords.verified == [b"terces"] * THREADS
    assert sum(isinstance(each, errors.Stopped) for each in answers) >= 1


def test_plugin_failure_is_not_a_wrong_password_and_its_text_is_not_leaked() -> None:
    class Broken(SlowPasswords):
        def verify(self, kept: bytes, password: bytes) -> bool:
            raise RuntimeError(f"could not check {password!r}")

    class BrokenTokens(NoTokens):
        def issue(self, user: str, auth_revision: int) -> str:
            raise RuntimeError("secret")

    answers: list[bool | errors.ApiError] = []
    log = KeptLog()

    async def main() -> None:
        made = AuthProviders(OpenedPlugins(Broken(), BrokenTokens(), ()), Loop(), log)
        with pytest.raises(errors.ApiError, match="the auth plugin failed") as refused:
            made.issue("u", 1)
        assert "secret" not in refused.value.text
        made.verify("u", b"terces", b"secret", answers.append)
        await until(lambda: bool(answers))
        await made.close()

    trio.run(main)
    (answer,) = answers
    assert isinstance(answer, errors.ApiError)
    assert answer.code == errors.StatusCode.INTERNAL
    assert "secret" not in answer.text + str(log.__dict__)


class SharedTokens(NoTokens):
    def __init__(self):
        self.adopted = []

    def adopt(self, token, _user, _auth_revision):
        self.adopted.append(token)

    def resolve(self, token):
        return Bearer("u", 1) if token in self.adopted else None


def test_token_that_arrives_twice_is_adopted_once():
    tokens = SharedTokens()

    async def main():
        made = AuthProviders(OpenedPlugins(SlowPasswords(), tokens, ()), Loop(), KeptLog())
        made.adopt("t", "u", 1)
        made.adopt("t", "u", 1)
        await made.close()

    trio.run(main)
    assert tokens.adopted == ["t"]


def test_token_plugin_that_raises_adopts_and_confirms_nothing():
    tokens, log = SharedTokens(), KeptLog()

    def fail(*_):
        raise RuntimeError

    async def main():
        made = AuthProviders(OpenedPlugins(SlowPasswords(), tokens, ()), Loop(), log)
        tokens.adopt = fail
        made.adopt("t", "u", 1)
        assert made.resolve_local("t") is None
        tokens.resolve = fail
        with pytest.raises(errors.StatusError, match="the auth plugin failed"):
            made.resolve_local("t")
        await made.close()

    trio.run(main)
    assert [event for event, _ in log.lines] == ["auth_plugin_failed"] * 2


def test_missing_private_key_is_reported() -> None:
    async def main() -> None:
        with pytest.raises(errors.ApiError, match="no private key") as refused:
            providers(SlowPasswords()).issue("u", 1)
        assert refused.value.code == errors.StatusCode.FAILED_PRECONDITION

    trio.run(main)


@pytest.mark.parametrize(
    ("setting", "expected"),
    [
        ("", ("simple", {})),
        ("simple", ("simple", {})),
        (
            "jwt,pub-key=a.pem,priv-key=b=c.pem,sign-method=RS256,ttl=10m",
            ("jwt", {"pub_key": "a.pem", "priv_key": "b=c.pem", "sign_method": "RS256", "ttl": "10m"}),
        ),
    ],
)
def test_auth_token_flag_is_parsed_as_in_etcd(setting: str, expected: tuple[str, dict[str, str]]) -> None:
    assert token_setting(setting) == expected


def test_an_option_of_auth_token_without_a_value_is_refused() -> None:
    with pytest.raises(ConfigError, match=r"--auth-token has 'pub-key' after jwt"):
        token_setting("jwt,pub-key")


def opened(**settings: Any) -> None:
    async def main() -> None:
        async with open_node(storage="memory", **settings):
            pass

    trio.run(main)


def test_plugin_without_the_needed_provider_is_refused(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="auth plugin simple does not provide passwords"):
        opened(data_dir=tmp_path, auth_passwords="simple")
    with pytest.raises(PluginError, match="no auth plugin is called 'nothing'"):
        opened(data_dir=tmp_path, auth_callers=["nothing"])


def test_the_options_of_the_flag_win_over_those_of_the_file(tmp_path: Path) -> None:
    given: list[AuthOptions] = []

    def keep(options: AuthOptions) -> Any:
        given.append(options)
        return NoTokens()

    plugin = AuthPlugin("mine", "", open_tokens=keep)
    opened(data_dir=tmp_path, auth_token=plugin, auth_token_ttl=7)
    assert given[0].token_ttl_s == 7.0
    assert given[0].data_dir == tmp_path
    with pytest.raises(PluginError, match="sign_method is 'none'"):
        opened(
            data_dir=tmp_path,
            auth_token="jwt,sign-method=none",
            plugin_options={"auth.jwt": {"sign_method": "EdDSA"}},
        )


def test_zero_token_ttl_is_refused() -> None:
    with pytest.raises(ConfigError, match="--auth-token-ttl is 0 s"):
        NodeConfig(auth_token_ttl_s=0)

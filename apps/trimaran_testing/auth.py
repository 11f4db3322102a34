"""The contract tests for auth plugins, as pytest classes to subclass.

Return your plugin from `open`, with any options it needs, and pytest collects the tests:

    class TestMyTokens(TokensContract):
        def open(self, folder: Path) -> Provider:
            return Provider(trimaran_auth(), {"key_file": make_key(folder)})

There is one suite for each capability of an auth plugin. Subclass those that apply, or `AuthProviderContract`,
which includes them all. Every failure also shows the promise that was broken.
Source: the docstrings in hooks/auth.py are the contract. Nothing here imports pytest.
"""

from __future__ import annotations

import random
import string
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from types import MappingProxyType
from typing import Any, ClassVar, NamedTuple, NoReturn, cast
from unittest import SkipTest

from trimaran.hooks import auth as seam
from trimaran.hooks.auth import (
    AuthError,
    AuthOptions,
    AuthPlugin,
    Bearer,
    Caller,
    Callers,
    LocalTokens,
    Passwords,
    Tokens,
    UserPasswords,
)
from trimaran.hooks.loader import PluginError, make_options
from trimaran_testing.loop import LongestTurn, check_turns
from trimaran_testing.promises import CLOSERS, equal, fail, promised, short
from trimaran_testing.recording import KeptLog

#: User names. etcd accepts any non-empty name.
_USERS = ("root", "alice", "Alice", "a b", "o'brien@example.org", 'quo"te\\', "zoë", "名前", "\U0001f511", "n" * 256)

_PASSWORDS = (
    b"",
    b"a",
    b"correct horse battery staple",
    b"\0",
    b"\0before",
    b"in\0side",
    b"after\0",
    b"\xff\xfe\x80",
    "pässwörd".encode(),
    b"x" * 71,
    b"x" * 72,
    b"x" * 73,
    b"x" * 5000,
)

#: The limit for a stored password hash, which is replicated in every member's log and snapshots.
_KEPT_BYTES_MAX = 1024
_TOKEN_CHARACTERS_MAX = 8192


class Clock:
    """Both clocks of `AuthOptions`, advanced by the test."""

    def __init__(self) -> None:
        self.now_s = 1000.0
        self.unix_time_s = 1_800_000_000.0

    def pass_s(self, seconds: float) -> None:
        self.now_s += seconds
        self.unix_time_s += seconds


class Provider(NamedTuple):
    """A plugin and its options, as they would appear in the configuration file.

    Attributes:
        known: callers and their users; at least one if the plugin identifies callers.
        unknown: callers that the plugin does not know.
        refused: invalid options, for example with a missing key file.
        passwords: users and their passwords; at least two if the plugin has `open_user_passwords`.
        secrets: strings in its files and options that no error, log line or repr may show.
    """

    plugin: AuthPlugin
    options: Mapping[str, Any] = MappingProxyType({})
    known: Sequence[tuple[Caller, str]] = ()
    unknown: Sequence[Caller] = (Caller("192.0.2.1:40000", "", {}),)
    refused: Sequence[Mapping[str, Any]] = ()
    passwords: Sequence[tuple[str, bytes]] = ()
    secrets: Sequence[str] = ()


class _Member(NamedTuple):
    """A member's provider, and the options that its `open_*` functions get."""

    provider: Provider
    options: AuthOptions

    def opener(self, name: str) -> Callable[[AuthOptions], Any] | None:
        found: Callable[[AuthOptions], Any] | None = getattr(self.provider.plugin, name)
        return found

    @property
    def openers(self) -> list[Callable[[AuthOptions], Any]]:
        return [opener for opener in map(self.opener, _SUITES) if opener is not None]


class AuthContract(ABC):
    """The common part of the suites. Subclass the suites below that apply to the plugin."""

    @abstractmethod
    def open(self, folder: Path) -> Provider:
        """The provider of one member, with its files in `folder`.

        Called again with the same folder for identically configured members.
        """

    def _ask(self, folder: Path, clock: Clock | None = None, log: KeptLog | None = None) -> _Member:
        clock = clock or Clock()
        provider = self.open(folder)
        options = AuthOptions(
            folder,
            log or KeptLog(),
            lambda: clock.now_s,
            lambda: clock.unix_time_s,
            options=make_options(provider.plugin, provider.options),
            on_close=cast("Any", CLOSERS.get(ExitStack()).callback),
        )
        return _Member(provider, options)

    def _open(self, name: str, asked: _Member) -> Any:
        opener = asked.opener(name)
        if opener is None:
            self._not_given(f"plugin {asked.provider.plugin.name} has no {name}, so this contract does not apply")
        return opener(asked.options)

    def _not_given(self, why: str) -> NoReturn:
        fail(why)

    @promised(seam, "A plugin provides one or more of these")
    def test_provider_has_declared_factories(self, tmp_path: Path) -> None:
        asked = self._ask(tmp_path)
        given = [name for name in _SUITES if asked.opener(name)]
        if not given:
            fail(f"plugin {asked.provider.plugin.name} has none of {', '.join(_SUITES)}")
        for name in given:
            if not isinstance(self, _SUITES[name]):
                fail(f"plugin {asked.provider.plugin.name} has {name}: subclass {_SUITES[name].__name__} as well")

    @promised(seam, "An `open_*` raises `AuthError` for options that it cannot use")
    def test_invalid_options_are_refused_at_startup(self, tmp_path: Path) -> None:
        asked = self._ask(tmp_path)
        for values in asked.provider.refused:
            _refusals(asked, values)

    @promised(seam, "Passwords and tokens must never appear in an error, a log line or a repr.")
    def test_secrets_from_files_are_never_leaked(self, tmp_path: Path) -> None:
        log = KeptLog()
        asked = self._ask(tmp_path, log=log)
        output = [repr(opener(asked.options)) for opener in asked.openers]
        for values in asked.provider.refused:
            output += _refusals(asked, values)
        output.append(repr(log.lines))
        for secret in asked.provider.secrets:
            if any(secret in text for text in output):
                fail(f"an error, a log line or a repr contains the secret {short(secret)}")

    @promised(seam, "So plugins do it before anything goes into the log.")
    def test_members_in_one_process_share_no_state(self, tmp_path: Path) -> None:
        """No state is shared between the results of `open_*`: two can be open together, and one can be discarded."""
        one, two = self._ask(tmp_path), self._ask(tmp_path)
        for name in [name for name in _SUITES if one.opener(name)]:
            if self._open(name, one) is self._open(name, two):
                fail("two members got the same object")


def _refusals(asked: _Member, values: Mapping[str, Any]) -> list[str]:
    """The error messages for invalid options. Fails if they are accepted."""
    try:
        options = replace(asked.options, options=make_options(asked.provider.plugin, values))
    except PluginError as error:
        return [str(error)]
    return [_refusal(opener, options, values) for opener in asked.openers]


def _refusal(opener: Callable[[AuthOptions], Any], asked: AuthOptions, values: object) -> str:
    try:
        opener(asked)
    except AuthError as error:
        refused = str(error)
    else:
        fail(f"options {short(values)} were accepted, but must raise AuthError with the reason")
    return refused


class PasswordsContract(AuthContract):
    """Subclass it with `open`. Use the cheapest options, because the tests create several hundred hashes."""

    #: Whether bytes beyond the first 72 are significant, as in every algorithm but bcrypt.
    long_passwords: ClassVar[bool] = True

    def _open_passwords(self, folder: Path, log: KeptLog | None = None) -> Passwords:
        opened: Passwords = self._open("open_passwords", self._ask(folder, log=log))
        return opened

    @promised(Passwords.verify, "Whether the password matches the hash `kept`.")
    def test_password_matches_its_hash(self, tmp_path: Path) -> None:
        passwords = self._open_passwords(tmp_path)
        for password in _PASSWORDS:
            equal(passwords.verify(passwords.hash(password), password), True, f"verifying {short(password)}")

    @promised(Passwords.verify, "Whether the password matches the hash `kept`.")
    def test_wrong_password_does_not_match(self, tmp_path: Path) -> None:
        passwords = self._open_passwords(tmp_path)
        for password in _PASSWORDS:
            kept = passwords.hash(password)
            for other in _near_misses(password, cut_at=None if self.long_passwords else 72):
                equal(passwords.verify(kept, other), False, f"{short(other)} against the hash of {short(password)}")

    @promised(
        Passwords.hash, "Hash a password for storage, including all that `verify` needs (algorithm, parameters, salt)."
    )
    def test_two_hashes_of_a_password_differ(self, tmp_path: Path) -> None:
        passwords = self._open_passwords(tmp_path)
        equal(len({passwords.hash(b"the same") for _ in range(4)}), 4, "distinct hashes of one password")

    @promised(Passwords.hash, "At most 1 KiB.")
    def test_a_hash_is_small_and_does_not_show_the_password(self, tmp_path: Path) -> None:
        passwords = self._open_passwords(tmp_path)
        for password in (b"correct horse battery staple", b"x" * 5000):
            kept = passwords.hash(password)
            if not isinstance(kept, bytes) or not 0 < len(kept) <= _KEPT_BYTES_MAX:
                fail(f"a stored hash must have 1 to {_KEPT_BYTES_MAX} bytes, but is {short(kept)}")
            if password in kept:
                fail("the stored hash contains the password")

    @promised(Passwords.hash, "including all that `verify` needs")
    def test_hashes_from_other_members_are_verified(self, tmp_path: Path) -> None:
        (tmp_path / "one").mkdir()
        (tmp_path / "two").mkdir()
        one, two = self._open_passwords(tmp_path / "one"), self._open_passwords(tmp_path / "two")
        kept = one.hash(b"shared")
        equal(two.verify(kept, b"shared"), True, "verifying the first member's hash on a second member")
        equal(two.verify(kept, b"Shared"), False, "verifying a wrong password on a second member")

    @promised(Passwords.verify, "False also if this plugin cannot read `kept`.")
    def test_malformed_hash_returns_false(self, tmp_path: Path) -> None:
        passwords = self._open_passwords(tmp_path)
        good = passwords.hash(b"good")
        for kept in _invalid_hashes(good):
            equal(passwords.verify(kept, b"good"), False, f"verifying against {short(kept)}")
        equal(passwords.verify(good, b"good"), True, "verifying against the valid hash afterwards")

    @promised(Passwords.decoy, "A hash that matches no password and costs as much as the current ones from `hash`.")
    def test_decoy_looks_like_a_hash_and_matches_no_password(self, tmp_path: Path) -> None:
        passwords = self._open_passwords(tmp_path)
        equal(len(passwords.decoy), len(passwords.hash(b"any")), "length of the decoy")
        for password in (*_PASSWORDS, passwords.decoy, b"decoy"):
            equal(passwords.verify(passwords.decoy, password), False, f"the decoy for {short(password)}")

    @promised(Passwords, "The kernel calls them on a bounded number of its own threads, several at a time")
    def test_passwords_are_verified_concurrently(self, tmp_path: Path) -> None:
        passwords = self._open_passwords(tmp_path)

        def ask(number: int) -> tuple[bool, bool]:
            kept = passwords.hash(b"%d" % number)
            return passwords.verify(kept, b"%d" % number), passwords.verify(kept, b"%d" % (number + 1))

        with ThreadPoolExecutor(4) as threads:
            equal(set(threads.map(ask, range(32))), {(True, False)}, "results of concurrent calls")

    @promised(seam, "Passwords and tokens must never appear in an error, a log line or a repr.")
    def test_passwords_are_never_leaked(self, tmp_path: Path) -> None:
        log = KeptLog()
        passwords = self._open_passwords(tmp_path, log)
        kept = passwords.hash(b"correct-horse")
        passwords.verify(kept, b"correct-horse")
        passwords.verify(b"correct-horse", b"correct-horse")
        if "correct-horse" in f"{log.lines!r} {passwords!r}":
            fail(f"the log or the repr contains the password: {short(log.lines)} {short(passwords)}")


class UserPasswordsContract(AuthContract):
    """Subclass it with `open`, whose provider lists users and their passwords."""

    #: Whether bytes beyond the first 72 are significant, as in every algorithm but bcrypt.
    long_passwords: ClassVar[bool] = True

    def _open_users(self, folder: Path, log: KeptLog | None = None) -> tuple[UserPasswords, dict[str, bytes]]:
        asked = self._ask(folder, log=log)
        opened: UserPasswords = self._open("open_user_passwords", asked)
        users = dict(asked.provider.passwords)
        if len(set(users.values()) - {b""}) < 2:
            fail("`Provider.passwords` must have at least two users with different passwords")
        return opened, users

    @promised(UserPasswords.verify_user, "Whether this is the user's password, which is UTF-8 and never empty.")
    def test_only_the_users_own_password_is_accepted(self, tmp_path: Path) -> None:
        passwords, users = self._open_users(tmp_path)
        for user, password in [*users.items(), *users.items()]:
            equal(passwords.verify_user(user, password), True, f"the password of {user!r}")
        for user, password in users.items():
            others = set(_near_misses(password, cut_at=None if self.long_passwords else 72))
            for other in (others | set(users.values())) - {password, b""}:
                equal(passwords.verify_user(user, other), False, f"a wrong password for {user!r}: {short(other)}")

    @promised(UserPasswords.verify_user, "Names are case-sensitive.")
    def test_user_names_must_match_exactly(self, tmp_path: Path) -> None:
        passwords, users = self._open_users(tmp_path)
        for user, password in users.items():
            resembling = {user.swapcase(), user.upper(), user.lower(), f"{user} ", f" {user}", f"{user}\n", f"{user}\0"}
            for name in resembling | {user[:-1], f"{user}*", f"{user}:", f"x\n{user}", "*"}:
                if users.get(name) != password:
                    equal(passwords.verify_user(name, password), False, f"the password of {user!r} for {name!r}")

    @promised(UserPasswords.verify_user, "The name may be anything")
    def test_arbitrary_names_and_passwords_do_not_raise(self, tmp_path: Path) -> None:
        passwords, users = self._open_users(tmp_path)
        for user in ("", "\0", ":", "#", "../../etc/passwd", "(|(uid=*))", "名前", "a" * 1024):
            equal(passwords.verify_user(user, b"any"), False, f"an arbitrary password for {short(user)}")
        for password in (b"\0", "パスワード".encode(), b"x" * 5000):
            for user in (next(iter(users)), "nobody of this name"):
                equal(passwords.verify_user(user, password), False, f"{short(password)} of {user!r}")

    @promised(UserPasswords, "Called like `Passwords`, on the same threads")
    def test_user_passwords_are_verified_concurrently(self, tmp_path: Path) -> None:
        passwords, users = self._open_users(tmp_path)
        asked = [(user, password) for user in users for password in users.values()] * 4
        with ThreadPoolExecutor(4) as threads:
            results = list(threads.map(lambda each: passwords.verify_user(*each), asked))
        equal(results, [users[user] == password for user, password in asked], "results of concurrent calls")

    @promised(seam, "Passwords and tokens must never appear in an error, a log line or a repr.")
    def test_user_passwords_are_never_leaked(self, tmp_path: Path) -> None:
        log = KeptLog()
        passwords, users = self._open_users(tmp_path, log)
        for user in (*users, "nobody of this name"):
            passwords.verify_user(user, b"correct-horse")
        if "correct-horse" in f"{log.lines!r} {passwords!r}":
            fail(f"the log or the repr contains the password: {short(log.lines)} {short(passwords)}")


class TokensContract(AuthContract):
    """Subclass it with `open`. If tokens are issued elsewhere, override `token_of` to return a user's token.

    If tokens are signed, or name an audience, override `refused_tokens` too.

    Attributes:
        can_take_back: whether `forget` and `forget_all` revoke tokens; False if tokens are self-contained.
        can_expire: whether an unused token is refused some time after `token_ttl_s`.
    """

    can_take_back: ClassVar[bool] = True
    can_expire: ClassVar[bool] = True
    #: The users whose tokens are used, if tokens are issued elsewhere.
    users: ClassVar[Sequence[str]] = _USERS

    def token_of(self, tokens: Tokens, user: str, auth_revision: int) -> str:
        return tokens.issue(user, auth_revision)

    def refused_tokens(self, folder: Path) -> Mapping[str, str]:  # noqa: ARG002 - for subclasses
        """Tokens that must be refused, keyed by a description of the defect. They should be valid in every other way.

        For example {"made for another audience": ..., "expired": ..., "signed with another key": ...}. `folder` is the
        one previously passed to `open`.
        """
        return {}

    def _open_tokens(self, folder: Path, clock: Clock | None = None, log: KeptLog | None = None) -> Tokens:
        opened: Tokens = self._open("open_tokens", self._ask(folder, clock, log))
        return opened

    def _check_known(self, tokens: Tokens, token: str, user: str, auth_revision: int) -> None:
        bearer = tokens.resolve(token)
        if bearer is None or not isinstance(bearer, Bearer):
            fail(f"the token of {short(user)} returned {short(bearer)} instead of its bearer")
            return
        equal(bearer.user, user, "the token's user")
        if not tokens.survives_revisions:
            equal(bearer.auth_revision, auth_revision, f"the auth revision in the token of {short(user)}")

    @promised(Tokens.resolve, "The token's user")
    def test_token_resolves_repeatedly(self, tmp_path: Path) -> None:
        tokens = self._open_tokens(tmp_path)
        given = [(self.token_of(tokens, user, number), user, number) for number, user in enumerate(self.users)]
        for token, user, auth_revision in given * 2:
            self._check_known(tokens, token, user, auth_revision)

    @promised(Bearer, "The user of a token, and the auth revision at which it was issued.")
    def test_auth_revisions_may_be_large(self, tmp_path: Path) -> None:
        tokens = self._open_tokens(tmp_path)
        for auth_revision in (0, 1, (1 << 53) + 1, (1 << 63) - 1):
            token = self.token_of(tokens, self.users[0], auth_revision)
            self._check_known(tokens, token, self.users[0], auth_revision)

    @promised(Tokens.issue, "printable ASCII without spaces, at most 8 KiB.")
    def test_a_token_fits_into_metadata(self, tmp_path: Path) -> None:
        tokens = self._open_tokens(tmp_path)
        for user in self.users:
            token = self.token_of(tokens, user, 7)
            fits = isinstance(token, str) and 0 < len(token) <= _TOKEN_CHARACTERS_MAX
            if not fits or set(token) - set(string.printable) or set(token) & set(string.whitespace):
                fail(f"a token must be printable ASCII without spaces, at most 8 KiB: {len(token)} characters")

    @promised(Tokens, "must be fast, and never block.")
    def test_resolving_a_token_does_not_block(self, tmp_path: Path) -> None:
        tokens = self._open_tokens(tmp_path)
        token = self.token_of(tokens, self.users[0], 3)

        def attempt(turn: LongestTurn) -> None:
            for text in (token, f"{token}x"):
                with turn:
                    tokens.resolve(text)

        check_turns(attempt)

    @promised(Tokens.resolve, "The string may be anything.")
    def test_malformed_token_resolves_to_none(self, tmp_path: Path) -> None:
        tokens = self._open_tokens(tmp_path)
        token = self.token_of(tokens, self.users[0], 3)
        for text in _invalid_tokens(token):
            equal(tokens.resolve(text), None, f"a string of {len(text)} characters that is not a token")
        self._check_known(tokens, token, self.users[0], 3)

    @promised(Tokens.resolve, "Also None for a good token that was made for another service.")
    def test_token_with_one_invalid_property_is_rejected(self, tmp_path: Path) -> None:
        tokens = self._open_tokens(tmp_path)
        refused = self.refused_tokens(tmp_path)
        for wrong, token in refused.items():
            self._check_known(tokens, self.token_of(tokens, self.users[0], 3), self.users[0], 3)
            equal(tokens.resolve(token), None, f"a token that is {wrong}")

    @promised(Tokens.resolve, "None for a token that is forged, expired, revoked or malformed.")
    def test_tampered_token_is_rejected(self, tmp_path: Path) -> None:
        tokens = self._open_tokens(tmp_path)
        token = self.token_of(tokens, self.users[0], 3)
        for at in range(len(token)):
            for other in {"A", "b", "0", "."} - {token[at]}:
                equal(tokens.resolve(token[:at] + other + token[at + 1 :]), None, f"a token modified at offset {at}")
            equal(tokens.resolve(token[:at]), None, f"a token truncated at offset {at}")
            equal(tokens.resolve(token[:at] + token[at + 1 :]), None, f"a token with character {at} removed")

    @promised(Tokens.resolve, "None for a token that is forged, expired, revoked or malformed.")
    def test_unused_token_expires(self, tmp_path: Path) -> None:
        clock = Clock()
        asked = self._ask(tmp_path, clock)
        tokens: Tokens = self._open("open_tokens", asked)
        ttl_s = asked.options.token_ttl_s
        used, unused = (self.token_of(tokens, self.users[0], revision) for revision in (1, 2))
        clock.pass_s(ttl_s * 0.9)
        self._check_known(tokens, used, self.users[0], 1)
        clock.pass_s(ttl_s * 20)
        for token in (used, unused):
            known = tokens.resolve(token) is not None
            equal(known, not self.can_expire, "whether a token is accepted long after its TTL")

    @promised(Tokens.forget, "Revoke this user's tokens as far as possible")
    def test_forget_revokes_only_that_users_tokens(self, tmp_path: Path) -> None:
        tokens = self._open_tokens(tmp_path)
        gone, stays = self.users[0], self.users[1]
        first, second = (self.token_of(tokens, gone, revision) for revision in (1, 2))
        other = self.token_of(tokens, stays, 1)
        tokens.forget(gone)
        tokens.forget(gone)
        tokens.forget("nobody of this name")
        self._check_known(tokens, other, stays, 1)
        for token in (first, second):
            if self.can_take_back and tokens.resolve(token) is not None:
                fail("a token was still accepted after `forget` of its user")
        if self.can_take_back:
            self._check_known(tokens, self.token_of(tokens, gone, 3), gone, 3)

    @promised(Tokens.forget, "Revoke this user's tokens as far as possible")
    def test_forget_keeps_tokens_of_users_with_similar_names(self, tmp_path: Path) -> None:
        tokens = self._open_tokens(tmp_path)
        for gone in self.users:
            others = [(self.token_of(tokens, user, 1), user) for user in self.users if user != gone]
            tokens.forget(gone)
            for token, user in others:
                self._check_known(tokens, token, user, 1)

    @promised(LocalTokens, "Tokens that only the issuing member knows.")
    def test_adopted_token_resolves_on_another_member(self, tmp_path: Path) -> None:
        one, two = self._open_tokens(tmp_path), self._open_tokens(tmp_path)
        if not isinstance(two, LocalTokens):
            return  # tokens are valid on every member, or none are issued: nothing to adopt
        given = [(self.token_of(one, user, 5), user) for user in self.users]
        own = {self.token_of(two, user, 5) for user in self.users}
        for token, user in given:
            if token in own or two.resolve(token) is not None:
                fail("a member accepts tokens that it neither issued nor adopted: can they be guessed?")
            two.adopt(token, user, 5)
        for token, user in given * 2:
            self._check_known(two, token, user, 5)
        two.forget(self.users[0])
        equal(two.resolve(given[0][0]), None, "an adopted token after `forget` of its user")
        self._check_known(two, given[1][0], self.users[1], 5)

    @promised(Tokens.forget_all, "Like `forget`, for all users")
    def test_forget_all_revokes_every_token(self, tmp_path: Path) -> None:
        tokens = self._open_tokens(tmp_path)
        given = [self.token_of(tokens, user, 1) for user in self.users]
        tokens.forget_all()
        for token in given:
            if self.can_take_back and tokens.resolve(token) is not None:
                fail("a token was still accepted after `forget_all`")
        self._check_known(tokens, self.token_of(tokens, self.users[0], 2), self.users[0], 2)

    @promised(seam, "Passwords and tokens must never appear in an error, a log line or a repr.")
    def test_tokens_are_never_leaked(self, tmp_path: Path) -> None:
        log = KeptLog()
        tokens = self._open_tokens(tmp_path, log=log)
        token = self.token_of(tokens, self.users[0], 1)
        tokens.resolve(token)
        tokens.resolve(token[:-1])
        tokens.forget_all()
        output = f"{log.lines!r} {tokens!r}"
        if token[:-1] in output:
            fail(f"the log or the repr contains the token: {short(output)}")

    @promised(Tokens, "whether a token stays valid after changes of users, roles or permissions")
    def test_survives_revisions_is_declared(self, tmp_path: Path) -> None:
        declared = self._open_tokens(tmp_path).survives_revisions
        if not isinstance(declared, bool):
            fail(f"survives_revisions must be True or False, but is {declared!r}")


class CallersContract(AuthContract):
    """Subclass it with `open`, whose provider lists known callers."""

    def _open_callers(self, folder: Path) -> tuple[Provider, Callers]:
        asked = self._ask(folder)
        return asked.provider, self._open("open_callers", asked)

    @promised(Callers, "Finds users by their connection.")
    def test_known_caller_is_identified_consistently(self, tmp_path: Path) -> None:
        provider, callers = self._open_callers(tmp_path)
        if not provider.known:
            fail("`Provider.known` must have at least one caller")
        for caller, user in [*provider.known, *provider.known]:
            equal(callers.identify(caller), user, f"who {caller} is")

    @promised(Callers.identify, "None if this plugin does not know the caller")
    def test_unknown_caller_is_not_identified(self, tmp_path: Path) -> None:
        provider, callers = self._open_callers(tmp_path)
        for caller in provider.unknown:
            equal(callers.identify(caller), None, f"who {caller} is")

    @promised(Callers.identify, "None if this plugin does not know the caller")
    def test_callers_are_not_confused(self, tmp_path: Path) -> None:
        provider, callers = self._open_callers(tmp_path)
        for caller, user in provider.known:
            for stranger in provider.unknown:
                callers.identify(caller)
                equal(callers.identify(stranger), None, f"the user of {stranger} after {user!r} was identified")

    @promised(Callers.identify, "The user's name, which need not exist")
    def test_arbitrary_caller_yields_a_name_or_none(self, tmp_path: Path) -> None:
        _, callers = self._open_callers(tmp_path)
        for text in ("", " ", "\0", "a" * 100_000, "名前", "*", "../../etc/passwd", "\ud800"):
            for caller in (Caller(text, "", {}), Caller("", text, {}), Caller("", "", {text: text})):
                user = callers.identify(caller)
                if not (user is None or (isinstance(user, str) and user)):
                    fail(f"a caller must be a user's name or None, but was {short(user)}")


#: The suite for each capability.
_SUITES: dict[str, type] = {
    "open_passwords": PasswordsContract,
    "open_tokens": TokensContract,
    "open_callers": CallersContract,
    "open_user_passwords": UserPasswordsContract,
}


class AuthProviderContract(PasswordsContract, UserPasswordsContract, TokensContract, CallersContract):
    """Subclass it with `open`, for a plugin with several capabilities.

    Tests for capabilities that it lacks are skipped.
    """

    def _not_given(self, why: str) -> NoReturn:
        raise SkipTest(why)


def _near_misses(password: bytes, cut_at: int | None) -> Iterator[bytes]:
    for other in (
        password + b"\0",
        password + b" ",
        b"\0" + password,
        password[:-1],
        password.split(b"\0")[0],
        password.swapcase(),
        password * 2,
        password[:-1] + b"!",
    ):
        if other[:cut_at] != password[:cut_at]:
            yield other


def _invalid_hashes(good: bytes) -> Iterator[bytes]:
    yield from (b"", b"\0", b"good", b"$", b"$$$$$", b"x" * 127, b"x" * 128, b"\xff" * 1000, b"a" * 100_000)
    yield from (good[:cut] for cut in range(0, len(good), 3))
    yield from (good[1:], good * 2, b" " + good, good + b"\0", good + b"\n", good.swapcase())
    noise = random.Random(5)  # noqa: S311 - replayable
    yield from (noise.randbytes(noise.randrange(200)) for _ in range(20))


def _invalid_tokens(token: str) -> Iterator[str]:
    yield from ("", " ", ".", "..", "...", "\0", "token", "null", "{}", "=" * 40, "名前", "\ud800", "é" * 43)
    yield from (f" {token}", f"{token} ", f"{token}\n", f"{token}\0", f"{token}=", f"{token}.", token * 2)
    yield from (f"Bearer {token}", f"Basic {token}", token[::-1])
    yield from ("a" * 1_000_000, "." * 1_000_000, token + "a" * 1_000_000)
    noise = random.Random(7)  # noqa: S311 - replayable
    for _ in range(200):
        yield "".join(noise.choices(string.printable, k=noise.randrange(300)))

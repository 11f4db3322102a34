"""Simple tokens: how long they are valid, how many there can be, and that nothing else is accepted."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from tests.plugins.auth.asking import asked
from trimaran.hooks.auth import AuthError, Bearer
from trimaran.hooks.loader import PluginError, make_options
from trimaran_simple import trimaran_auth
from trimaran_simple.tokens import SimpleTokens, open_tokens
from trimaran_testing.auth import Clock

PLUGIN = trimaran_auth()
TTL_S = 300.0


def tokens(clock: Clock | None = None, **options: Any) -> SimpleTokens:
    opened = open_tokens(asked(PLUGIN, clock, **options))
    assert isinstance(opened, SimpleTokens)
    return opened


def test_a_token_is_valid_until_it_expires() -> None:
    clock = Clock()
    given = tokens(clock)
    token = given.issue("alice", 7)
    clock.pass_s(TTL_S - 0.001)
    assert given.resolve(token) == Bearer("alice", 7)
    clock.pass_s(TTL_S)
    assert given.resolve(token) is None


def test_each_use_renews_a_token() -> None:
    clock = Clock()
    given = tokens(clock)
    used, unused = given.issue("alice", 7), given.issue("alice", 7)
    for _ in range(10):
        clock.pass_s(TTL_S * 0.9)
        assert given.resolve(used) == Bearer("alice", 7)
    assert given.resolve(unused) is None


def test_the_wall_clock_does_not_affect_expiry() -> None:
    clock = Clock()
    given = tokens(clock)
    token = given.issue("alice", 7)
    clock.unix_time_s += 1e9
    assert given.resolve(token) is not None


def test_expired_tokens_are_not_kept() -> None:
    clock = Clock()
    given = tokens(clock)
    for number in range(100):
        given.issue(f"user {number % 7}", 1)
    clock.pass_s(TTL_S)
    last = given.issue("alice", 1)
    assert given.count == 1
    assert given.resolve(last) is not None


def test_the_least_recently_used_token_is_evicted_at_the_limit() -> None:
    given = tokens(tokens_max=3)
    first, second, third = (given.issue(user, 1) for user in ("a", "b", "c"))
    assert given.resolve(first)
    fourth = given.issue("d", 1)
    assert [given.resolve(token) is not None for token in (first, second, third, fourth)] == [True, False, True, True]


def test_one_user_cannot_evict_the_tokens_of_others() -> None:
    given = tokens(tokens_max=10, tokens_per_user_max=3)
    others = given.issue("bob", 1)
    mine = [given.issue("alice", 1) for _ in range(100)]
    assert given.resolve(others) is not None
    assert [given.resolve(token) is not None for token in mine[-4:]] == [False, True, True, True]


def test_the_least_recently_used_token_is_evicted_at_the_per_user_limit() -> None:
    given = tokens(tokens_per_user_max=2)
    first, second = (given.issue("alice", 1) for _ in range(2))
    assert given.resolve(first)
    third = given.issue("alice", 1)
    assert [given.resolve(token) is not None for token in (first, second, third)] == [True, False, True]


def test_tokens_are_random() -> None:
    given = tokens()
    assert len({given.issue("alice", 1) for _ in range(100)}) == 100
    # 256 bits: too many to guess.
    assert len(given.issue("alice", 1)) == 43


def test_tokens_of_one_member_are_rejected_by_another() -> None:
    assert tokens().resolve(tokens().issue("alice", 1)) is None


def test_an_adopted_token_is_accepted_until_it_is_revoked() -> None:
    first, second = tokens(), tokens()
    token = first.issue("alice", 7)
    second.adopt(token, "alice", 7)
    assert second.resolve(token) == Bearer("alice", 7)
    second.forget("alice")
    assert second.resolve(token) is None
    assert first.resolve(token) is not None
    second.adopt("not of this kind", "alice", 7)
    assert second.count == 0


def test_tokens_are_not_stored_in_plain_text() -> None:
    given = tokens()
    token = given.issue("alice", 1)
    assert token not in repr(vars(given))
    assert token.encode() not in repr(vars(given)).encode()


def test_the_ttl_must_be_positive() -> None:
    for ttl_s in (0.0, -1.0, float("nan")):
        with pytest.raises(AuthError, match="--auth-token-ttl"):
            open_tokens(replace(asked(PLUGIN), token_ttl_s=ttl_s))


@pytest.mark.parametrize("options", [{"tokens_max": 0}, {"tokens_per_user_max": "many"}, {"tokens_max": True}])
def test_an_out_of_range_option_is_reported(options: dict[str, Any]) -> None:
    with pytest.raises(PluginError, match=next(iter(options))):
        make_options(PLUGIN, options)


ASKED = tokens()
ASKED.issue("alice", 1)


@given(
    st.text(max_size=60) | st.text("aZ9_-", min_size=43, max_size=43) | st.text("\ud800é\0", min_size=43, max_size=43)
)
@settings(deadline=None)
def test_arbitrary_strings_are_rejected(text: str) -> None:
    assert ASKED.resolve(text) is None


class AgainstAPlainModel(RuleBasedStateMachine):
    """Compares the tokens with a list of the expected ones, in order of last use."""

    def __init__(self) -> None:
        super().__init__()
        self.clock = Clock()
        self.tokens = tokens(self.clock, tokens_max=6, tokens_per_user_max=3)
        self.all: list[str] = []
        self.good: list[tuple[str, str, float]] = []

    def _expire(self) -> None:
        self.good = [each for each in self.good if self.clock.now_s - each[2] < TTL_S]

    @rule(user=st.sampled_from("abcd"))
    def issue(self, user: str) -> None:
        self._expire()
        own = [each for each in self.good if each[1] == user]
        if len(own) == 3:
            self.good.remove(own[0])
        if len(self.good) == 6:
            del self.good[0]
        token = self.tokens.issue(user, 1)
        self.all.append(token)
        self.good.append((token, user, self.clock.now_s))

    @rule(number=st.integers(0, 30))
    def resolve(self, number: int) -> None:
        if number >= len(self.all):
            return
        self._expire()
        token = self.all[-1 - number]
        found = next((each for each in self.good if each[0] == token), None)
        assert self.tokens.resolve(token) == (Bearer(found[1], 1) if found else None)
        if found:
            self.good.remove(found)
            self.good.append((token, found[1], self.clock.now_s))

    @rule(seconds=st.sampled_from([1.0, 100.0, 299.0, 300.0]))
    def wait(self, seconds: float) -> None:
        self.clock.pass_s(seconds)

    @rule(user=st.sampled_from("abcd"))
    def forget(self, user: str) -> None:
        self.tokens.forget(user)
        self.good = [each for each in self.good if each[1] != user]

    @rule()
    def forget_all(self) -> None:
        self.tokens.forget_all()
        self.good = []

    @invariant()
    def no_more_than_allowed(self) -> None:
        assert self.tokens.count <= 6


TestAgainstAPlainModel = AgainstAPlainModel.TestCase
TestAgainstAPlainModel.settings = settings(max_examples=60, stateful_step_count=40, deadline=None)

"""Argon2id and bcrypt: the stored hashes, the limits on their cost, and the hashes that are not checked."""

from __future__ import annotations

import re
from typing import Any

import bcrypt
import pytest
from hypothesis import assume, given, settings
from hypothesis import strategies as st
from nacl.pwhash import argon2id

from tests.plugins.auth.asking import asked
from trimaran.hooks.auth import AuthError, Passwords
from trimaran.hooks.loader import PluginError, make_options
from trimaran_argon2 import hashes as forms
from trimaran_argon2 import trimaran_auth
from trimaran_argon2.options import Argon2Options
from trimaran_testing.recording import KeptLog

PLUGIN = trimaran_auth()
SMALL = {"opslimit": 1, "memlimit": 8192}

SALT = b"$2a$04$abcdefghijklmnopqrstuu"


def passwords(log: KeptLog | None = None, **options: Any) -> Passwords:
    assert PLUGIN.open_passwords is not None
    return PLUGIN.open_passwords(asked(PLUGIN, log=log, **(SMALL | options)))


@pytest.fixture
def none_computed(monkeypatch: pytest.MonkeyPatch) -> list[bytes]:
    """The hashes that libsodium and bcrypt were asked to check; nothing is computed."""
    asked_for: list[bytes] = []

    def verify(kept: bytes, password: bytes) -> bool:
        asked_for.append(kept)
        return True

    monkeypatch.setattr(argon2id, "verify", verify)
    monkeypatch.setattr(bcrypt, "checkpw", lambda password, kept: verify(kept, password))
    return asked_for


def argon2id_text(memory_kib: int, passes: int, lanes: int = 1) -> bytes:
    return b"$argon2id$v=19$m=%d,t=%d,p=%d$%s$%s" % (memory_kib, passes, lanes, b"A" * 22, b"B" * 43)


def test_the_parameters_are_stored_in_the_hash() -> None:
    assert re.match(rb"\$argon2id\$v=19\$m=16,t=3,p=1\$", passwords(opslimit=3, memlimit=16384).hash(b"x"))
    assert b"$m=16,t=3," in passwords(opslimit="3", memlimit="16384").hash(b"x")  # as a flag gives them


def test_the_default_cost_is_libsodiums_interactive_preset() -> None:
    options = Argon2Options()
    assert (options.passes, options.memory_bytes) == (2, 64 << 20)


def test_new_hashes_use_bcrypt_if_configured_and_existing_hashes_still_verify() -> None:
    """etcd can check these hashes: its library supports the form `$2a$`."""
    older, keeper = passwords().hash(b"x"), passwords(new_hashes="bcrypt", bcrypt_cost=5)
    assert keeper.hash(b"x").startswith(b"$2a$05$")
    assert keeper.verify(keeper.hash(b"x"), b"x")
    assert keeper.verify(older, b"x")
    assert not keeper.verify(older, b"y")


def test_moderate_is_libsodiums_moderate_preset() -> None:
    options = Argon2Options("moderate", "moderate")
    assert (options.passes, options.memory_bytes) == (3, 256 << 20)


@pytest.mark.parametrize(
    ("options", "named"),
    [
        ({"opslimit": 0}, "opslimit is 0"),
        ({"opslimit": 17}, "opslimit is 17"),
        ({"opslimit": "sensible"}, "opslimit is 'sensible'"),
        ({"opslimit": True}, "opslimit must be a whole number or text"),
        ({"memlimit": 8191}, "memlimit is 8191"),
        ({"memlimit": 1 << 31}, "memlimit is 2147483648"),
        ({"memory": 1}, "has no option memory"),
        ({"new_hashes": "scrypt"}, "new_hashes is 'scrypt'"),
        ({"bcrypt_cost": 3}, "bcrypt_cost is 3"),
        ({"bcrypt_cost": 17}, "bcrypt_cost is 17"),
    ],
)
def test_an_out_of_range_option_is_reported(options: dict[str, Any], named: str) -> None:
    with pytest.raises(PluginError, match=re.escape(named)):
        make_options(PLUGIN, options)


def test_a_member_without_enough_memory_does_not_start(monkeypatch: pytest.MonkeyPatch) -> None:
    def no_memory(password: bytes, opslimit: int, memlimit: int) -> bytes:
        raise MemoryError

    monkeypatch.setattr(argon2id, "str", no_memory)
    with pytest.raises(AuthError, match="memlimit 8192"):
        passwords()


def test_a_hash_with_other_parameters_verifies() -> None:
    kept = passwords(opslimit=3, memlimit=32768).hash(b"x")
    assert passwords().verify(kept, b"x")


@pytest.mark.parametrize(("memory_kib", "passes"), [(262_145, 1), (8, 17), (2_000_000_000, 2_000_000_000)])
def test_a_stored_hash_that_is_too_expensive_is_not_computed(
    memory_kib: int, passes: int, none_computed: list[bytes]
) -> None:
    log = KeptLog()
    checked = passwords(log)
    for _ in range(3):
        assert not checked.verify(argon2id_text(memory_kib, passes), b"x")
    # Instead the decoy hash is checked, so that the time is the same.
    assert none_computed == [checked.decoy] * 3
    assert [event for event, _ in log.lines] == ["password_hash_not_checked"]


def test_a_hash_within_libsodiums_presets_is_computed(none_computed: list[bytes]) -> None:
    kept = argon2id_text(262_144, 16)
    assert passwords().verify(kept, b"x")
    assert none_computed == [kept]


def test_a_user_without_a_password_takes_as_long_as_another(none_computed: list[bytes]) -> None:
    log = KeptLog()
    checked = passwords(log)
    assert not checked.verify(b"", b"")
    assert none_computed == [checked.decoy]
    assert log.lines == []


@pytest.mark.parametrize("prefix", [b"2a", b"2b", b"2y"])
@pytest.mark.parametrize("password", [b"", b"secret", b"\0", b"a\0b", b"\xff\xfe", b"x" * 72])
def test_bcrypt_hashes_of_etcds_users_verify(prefix: bytes, password: bytes) -> None:
    kept = b"$" + prefix + bcrypt.hashpw(password, SALT)[3:]
    assert passwords().verify(kept, password)
    assert not passwords().verify(kept, b"!" + password)


def test_a_bcrypt_test_vector_verifies() -> None:
    """Test vectors of OpenBSD's bcrypt, which Go's package uses, too."""
    assert passwords().verify(b"$2a$05$CCCCCCCCCCCCCCCCCCCCC.E5YPO9kmyuRGyh0XouQYb4YMJKvyOeW", b"U*U")


def test_a_hash_from_a_real_etcd_server_verifies() -> None:
    """The hash from `etcdctl user add alice:correct-horse`, read from the database of etcd 3.4.23."""
    kept = b"$2a$10$AWqiB5.Flz4jBOSB.CnEI.sLrLWXK8m7Kxal73nXquH81YC1DBV3m"
    assert passwords().verify(kept, b"correct-horse")
    assert not passwords().verify(kept, b"correct-horse ")


def test_bcrypt_uses_72_bytes_of_a_password_as_in_go() -> None:
    kept = bcrypt.hashpw(b"x" * 72, SALT)
    assert passwords().verify(kept, b"x" * 500)
    assert not passwords().verify(kept, b"x" * 71)


@pytest.mark.parametrize("cost", [b"03", b"17", b"31", b"39"])
def test_a_bcrypt_hash_that_is_too_expensive_is_not_computed(cost: bytes, none_computed: list[bytes]) -> None:
    log = KeptLog()
    checked = passwords(log)
    assert not checked.verify(b"$2a$" + cost + b"$" + b"a" * 53, b"x")
    assert none_computed == [checked.decoy]
    assert "cost outside 4 to 16" in log.lines[0][1]["reason"]


CHECKED = passwords()


@given(kept=st.binary(max_size=200), password=st.binary(max_size=100))
@settings(deadline=None)
def test_arbitrary_bytes_as_the_stored_hash_never_verify(kept: bytes, password: bytes) -> None:
    assert CHECKED.verify(kept, password) is False


@given(
    kept=st.builds(
        lambda form, parts: form % tuple(parts),
        st.sampled_from(
            [b"$argon2id$v=19$m=%b,t=%b,p=%b$%b$%b", b"$argon2i$v=%b$m=%b,t=%b,p=%b$%b", b"$2a$%b%b%b%b%b"]
        ),
        st.lists(st.from_regex(rb"[0-9A-Za-z+/.$]{0,60}\Z"), min_size=5, max_size=5),
    )
)
@settings(deadline=None)
def test_a_fake_hash_never_verifies_and_stays_within_the_cost_limits(kept: bytes) -> None:
    form = forms.read(kept)
    # Leave out hashes that would take too long to compute in a test.
    assume(not isinstance(form, forms.Argon2id) or form.memory_bytes <= 1 << 20 or form.memory_bytes > 256 << 20)
    assume(not isinstance(form, forms.Bcrypt) or form.cost <= 5)
    assert CHECKED.verify(kept, b"x") is False


@given(password=st.binary(max_size=300), other=st.binary(max_size=300))
@settings(deadline=None, max_examples=50)
def test_any_bytes_work_as_a_password_and_match_only_themselves(password: bytes, other: bytes) -> None:
    kept = CHECKED.hash(password)
    assert CHECKED.verify(kept, password) is True
    assert CHECKED.verify(kept, other) is (password == other)

"""Storage and auth plugins with one defect each, and the contract test that must detect it."""

from __future__ import annotations

from types import ModuleType
from typing import Any, NamedTuple

import trimaran_htpasswd.passwords
import trimaran_jwt.claims
import trimaran_jwt.keyring
import trimaran_simple.tokens
from tests.plugins.auth import suites
from trimaran.mvcc.batch import WriteBatch
from trimaran.raft import HardState
from trimaran_memory import MemoryLog, MemoryState


class _DropsHardState(MemoryLog):
    def append(self, entries: Any, hard_state: HardState | None) -> None:
        super().append(entries, None if entries else hard_state)


class _NeverTruncates(MemoryLog):
    def append(self, entries: Any, hard_state: HardState | None) -> None:
        held = super().load().entries
        known = {entry.index for entry in held}
        super().append([entry for entry in entries if entry.index not in known], hard_state)


class _ForgetsAtClose(MemoryLog):
    def close(self) -> None:
        super().reset(0, 0, HardState())


class _LiveSnapshots(MemoryState):
    def snapshot(self) -> Any:
        return _Live(self)


class _Live:
    """Not a real snapshot: it shows the store's current data."""

    def __init__(self, state: MemoryState) -> None:
        self._state = state

    def __getattr__(self, name: str) -> Any:
        return getattr(MemoryState.snapshot(self._state), name)

    def close(self) -> None: ...


class _DropsNothing(MemoryState):
    def commit(self, batch: WriteBatch) -> None:
        batch.dropped.clear()
        super().commit(batch)


class _HalfInstalls(MemoryState):
    def install(self, buckets: Any, revisions: Any) -> None:
        super().install(buckets, [])
        for revision in revisions:
            batch = WriteBatch()
            batch.revisions.append(revision)
            super().commit(batch)


class _ShortKeys(MemoryState):
    def commit(self, batch: WriteBatch) -> None:
        for pairs in batch.pairs.values():
            for key in [key for key in pairs if len(key) > 511]:
                pairs[key[:511]] = pairs.pop(key)
        super().commit(batch)


BROKEN: dict[str, tuple[dict[str, Any], str]] = {
    "a hard state that is dropped when written with entries": (
        {"log": _DropsHardState},
        "test_appended_entries_survive_reopening",
    ),
    "an append that does not truncate": (
        {"log": _NeverTruncates},
        "test_an_append_replaces_the_log_from_its_first_index_on",
    ),
    "a log that loses entries on close": ({"log": _ForgetsAtClose}, "test_appends_continue_after_reopening"),
    "snapshots that change": (
        {"state": _LiveSnapshots},
        "test_a_snapshot_does_not_change_while_batches_are_committed",
    ),
    "dropped records that remain": ({"state": _DropsNothing}, "test_only_dropped_records_are_removed"),
    "an install that is not atomic": (
        {"state": _HalfInstalls},
        "test_failed_install_keeps_the_old_content",
    ),
    "truncated keys": ({"state": _ShortKeys}, "test_keys_of_any_length_are_kept_in_order"),
}


class Defect(NamedTuple):
    """A mistake in a built-in auth plugin: `changes` to the source of `module`, whose names `used` then has.

    `test` of `contract` must find it.
    """

    contract: type
    module: ModuleType
    changes: dict[str, str]
    used: str
    test: str


BROKEN_AUTH = {
    "tokens for another audience": Defect(
        suites.AudienceSuite,
        trimaran_jwt.claims,
        {"return claimed == audience or": "return True or"},
        "trimaran_jwt.tokens.claims",
        "test_token_with_one_invalid_property_is_rejected",
    ),
    "tokens that can be guessed": Defect(
        suites.SimpleSuite,
        trimaran_simple.tokens,
        {"secrets.token_urlsafe(_TOKEN_BYTES)": "blake2b(f'{user} {auth_revision}'.encode()).hexdigest()[:43]"},
        "trimaran_simple.open_tokens",
        "test_adopted_token_resolves_on_another_member",
    ),
    "adopted tokens that resolve to the wrong user": Defect(
        suites.SimpleSuite,
        trimaran_simple.tokens,
        {"isascii():\n            self._keep(token, user,": "isascii():\n            self._keep(token, 'root',"},
        "trimaran_simple.open_tokens",
        "test_adopted_token_resolves_on_another_member",
    ),
    "users confused with others with similar names": Defect(
        suites.SimpleSuite,
        trimaran_simple.tokens,
        {
            "self._by_user.pop(user, ())": (
                "sum(([*self._by_user.pop(name)] for name in [*self._by_user] if name.lower() == user.lower()), [])"
            )
        },
        "trimaran_simple.open_tokens",
        "test_forget_keeps_tokens_of_users_with_similar_names",
    ),
    "user names compared case-insensitively": Defect(
        suites.HtpasswdSuite,
        trimaran_htpasswd.passwords,
        {"kept = users.hashes.get(user)": "kept = {n.lower(): h for n, h in users.hashes.items()}.get(user.lower())"},
        "trimaran_htpasswd.passwords.HtpasswdPasswords",
        "test_user_names_must_match_exactly",
    ),
    "an error that quotes a key": Defect(
        suites.AudienceSuite,
        trimaran_jwt.keyring,
        {"{options.priv_key} is invalid": "{options.priv_key} is invalid: {content!r}"},
        "trimaran_jwt.tokens.read_keyring",
        "test_secrets_from_files_are_never_leaked",
    ),
}

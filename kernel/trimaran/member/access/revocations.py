"""The tokens that users have revoked by logging out, as far as a member remembers them.

Members exchange these in any order, and repeatedly. Each user's revocations are therefore numbered, so that all members
agree on which are the oldest, and so that a member can tell that it has missed some.
Invariant: a member that drops a revocation, or finds one missing, forgets all of that user's tokens.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from hashlib import sha256
from typing import Final, NamedTuple

#: How many revoked tokens a member remembers.
REVOKED_MAX: Final = 1_024


class Revocation(NamedTuple):
    """`number` counts the user's logouts from 1. Concurrent ones at different members can have the same."""

    user: str
    number: int


class Revocations:
    def __init__(self) -> None:
        self.by_digest: dict[str, Revocation] = {}

    def has(self, token: str) -> bool:
        return bool(self.by_digest) and token_digest(token) in self.by_digest

    def next_of(self, user: str) -> Revocation:
        return Revocation(user, self._newest_numbers().get(user, 0) + 1)

    def add(self, revoked: Mapping[str, Revocation]) -> list[str]:
        """Add these, by their digests. Returns the users whose tokens must be forgotten."""
        users = self._users_with_gaps(revoked)
        self.by_digest.update(revoked)
        while len(self.by_digest) > REVOKED_MAX:
            users.add(self._drop_some())
        return sorted(users)

    def _newest_numbers(self) -> dict[str, int]:
        return dict(sorted(self.by_digest.values()))

    def _users_with_gaps(self, revoked: Mapping[str, Revocation]) -> set[str]:
        """The other members may have dropped the missing revocations, and then never send them."""
        newest, users = self._newest_numbers(), set()
        for user, number in sorted(revoked.values()):
            known = newest.get(user, 0)
            if number > known + 1:
                users.add(user)
            newest[user] = max(known, number)
        return users

    def _drop_some(self) -> str:
        """Drop the older half of the revocations of the user who has the most, and return that user."""
        counts = Counter(
            sorted(each.user for each in self.by_digest.values())
        )  # sorted, so that members agree on a tie
        [(busiest, count)] = counts.most_common(1)
        by_age = sorted((each.number, digest) for digest, each in self.by_digest.items() if each.user == busiest)
        for _, digest in by_age[: (count + 1) // 2]:
            del self.by_digest[digest]
        return busiest


def token_digest(token: str) -> str:
    return sha256(token.encode(errors="replace")).hexdigest()

"""Random tokens in memory. They are removed when revoked, or when they were not used for a while.

The token itself is not stored, only a hash of it with a key of this process. Lookups use this hash. So the duration of
a lookup reveals nothing about existing tokens, because an outsider cannot compute hashes.
Invariants: `_issued` and each user's `_by_user` are sorted by last use, and so by expiry, because all tokens have
the same time to live; both have the same tokens, and no more than the options allow.
Source: etcd server/auth/simple_token.go (a use renews a token, on the member where it is used).
"""

from __future__ import annotations

import secrets
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass
from hashlib import blake2b
from typing import Final

from trimaran.hooks.auth import AuthError, AuthOptions, Bearer, Tokens

#: Enough random bits that tokens cannot be guessed, and more than the stored hash has.
_TOKEN_BYTES: Final = 32
_HASH_BYTES: Final = 20
#: Length of the output of `secrets.token_urlsafe`. Strings of another length are refused without hashing.
_TOKEN_CHARACTERS: Final = 43


@dataclass(frozen=True, slots=True)
class SimpleOptions:
    """Limits on the tokens that a member keeps in memory.

    Attributes:
        tokens_max: the maximum number of tokens, about 0.4 KiB each. Beyond it, the least recently used is dropped.
        tokens_per_user_max: the same limit for one user.
    """

    tokens_max: int = 32_768
    tokens_per_user_max: int = 8_192

    def __post_init__(self) -> None:
        for option in ("tokens_max", "tokens_per_user_max"):
            value = getattr(self, option)
            if not isinstance(value, int) or isinstance(value, bool) or not 1 <= value <= 10_000_000:
                raise ValueError(f"{option} is {value!r}; expected a number from 1 to 10000000")


def open_tokens(options: AuthOptions) -> Tokens:
    chosen = options.options if isinstance(options.options, SimpleOptions) else SimpleOptions()
    if not options.token_ttl_s > 0:
        raise AuthError(f"--auth-token-ttl is {options.token_ttl_s}; it must be greater than 0 seconds")
    return SimpleTokens(chosen, options.now, options.token_ttl_s)


@dataclass(slots=True)
class _Issued:
    bearer: Bearer
    used_at_s: float


class SimpleTokens:
    survives_revisions = True

    def __init__(self, options: SimpleOptions, now: Callable[[], float], ttl_s: float) -> None:
        self._options = options
        self._now = now
        self._ttl_s = ttl_s
        self._key = secrets.token_bytes(32)
        self._issued: OrderedDict[bytes, _Issued] = OrderedDict()
        self._by_user: dict[str, OrderedDict[bytes, None]] = {}

    def issue(self, user: str, auth_revision: int) -> str:
        token = secrets.token_urlsafe(_TOKEN_BYTES)
        self._keep(token, user, auth_revision)
        return token

    def adopt(self, token: str, user: str, auth_revision: int) -> None:
        """Tokens with an invalid format are ignored."""
        if len(token) == _TOKEN_CHARACTERS and token.isascii():
            self._keep(token, user, auth_revision)

    def _keep(self, token: str, user: str, auth_revision: int) -> None:
        self._drop_expired()
        while len(self._by_user.get(user, ())) >= self._options.tokens_per_user_max:
            self._drop(next(iter(self._by_user[user])))
        while len(self._issued) >= self._options.tokens_max:
            self._drop(next(iter(self._issued)))
        kept = self._hash(token)
        self._issued[kept] = _Issued(Bearer(user, auth_revision), self._now())
        self._by_user.setdefault(user, OrderedDict())[kept] = None

    def resolve(self, token: str) -> Bearer | None:
        if len(token) != _TOKEN_CHARACTERS or not token.isascii():
            return None
        self._drop_expired()
        kept = self._hash(token)
        given = self._issued.get(kept)
        if given is None:
            return None
        given.used_at_s = self._now()
        self._issued.move_to_end(kept)
        self._by_user[given.bearer.user].move_to_end(kept)
        return given.bearer

    def forget(self, user: str) -> None:
        for kept in self._by_user.pop(user, ()):
            del self._issued[kept]

    def forget_all(self) -> None:
        self._issued.clear()
        self._by_user.clear()

    @property
    def count(self) -> int:
        return len(self._issued)

    def _hash(self, token: str) -> bytes:
        return blake2b(token.encode("ascii"), key=self._key, digest_size=_HASH_BYTES).digest()

    def _drop_expired(self) -> None:
        expired_s = self._now() - self._ttl_s
        while self._issued:
            kept, given = next(iter(self._issued.items()))
            if given.used_at_s > expired_s:
                return
            self._drop(kept)

    def _drop(self, kept: bytes) -> None:
        user = self._issued.pop(kept).bearer.user
        own = self._by_user[user]
        del own[kept]
        if not own:
            del self._by_user[user]

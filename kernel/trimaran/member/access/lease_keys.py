"""Asks the authorizers about the keys of leases. A lease may have thousands, mostly under a few prefixes.

So the authorizers are asked about prefixes instead: the cost grows with the number of their rules that the keys fall
under, not with the number of keys.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Sequence
from functools import partial
from typing import Any, Final

from trimaran.api.keyrange import prefix_range
from trimaran.api.policy import Action, Principal, Verb
from trimaran.member.access.authorizers import Chain, Verdict
from trimaran.member.base.steps import Wait
from trimaran.state.lease_condition import index_after

#: Up to this many keys are checked one by one.
FEW_KEYS: Final = 16
#: The search for prefixes ends after this many were found, or after FEW_KEYS keys that have none.
_PREFIXES_MAX: Final = 256
_PREFIX_BYTES_MAX: Final = 256


class KeyCover:
    """Finds `prefixes` that the principal may use, and the `keys` outside them. It grants nothing: `actions` is asked next."""

    def __init__(self, chain: Chain, principal: Principal, verb: Verb, path: str) -> None:
        self._chain = chain
        self._principal = principal
        self._verb = verb
        self._path = path
        self._misses = 0
        self.prefixes: list[bytes] = []
        self.keys: list[bytes] = []

    def actions(self) -> list[Action]:
        return [*map(self._under, self.prefixes), *[Action(self._verb, self._path, key) for key in self.keys]]

    def _under(self, prefix: bytes) -> Action:
        start, end = prefix_range(prefix)
        return Action(self._verb, self._path, start, end)

    def include(
        self, key_lists: Iterable[Sequence[bytes]], *, prefers_prefixes: bool
    ) -> Generator[Wait, Any, Verdict | None]:
        """Cover these sorted lists. Returns the verdict if a key is denied, or if an authorizer fails."""
        for keys in key_lists:
            if len(self.keys) + len(keys) <= FEW_KEYS and not prefers_prefixes:
                self.keys += keys
            elif (denial := (yield from self._search(keys))) is not None:
                return denial
            elif b"" in self.prefixes:
                break
        return None

    def _search(self, keys: Sequence[bytes]) -> Generator[Wait, Any, Verdict | None]:
        at = 0
        while at < len(keys) and len(self.prefixes) < _PREFIXES_MAX and self._misses < FEW_KEYS:
            key = keys[at]
            prefix = next((each for each in self.prefixes if key.startswith(each)), None)
            if prefix is None:
                found: bytes | Verdict | None = yield from self._shortest_prefix(key)
                if isinstance(found, Verdict):
                    return found
                prefix = found
            if prefix is None:
                self.keys.append(key)
                self._misses += 1
                at += 1
            else:
                at = index_after(keys, prefix)
        self.keys += keys[at:]
        return None

    def _shortest_prefix(self, key: bytes) -> Generator[Wait, Any, bytes | Verdict | None]:
        """None if only the key itself is allowed."""
        low, high = 0, min(len(key), _PREFIX_BYTES_MAX)
        verdict: Verdict = yield self._ask(self._under(key[:high]))
        if verdict.failed:
            return verdict
        if not verdict.allowed:
            exact: Verdict = yield self._ask(Action(self._verb, self._path, key))
            return None if exact.allowed else exact
        while low < high:
            middle = (low + high) // 2
            shorter: Verdict = yield self._ask(self._under(key[:middle]))
            if shorter.failed:
                return shorter
            low, high = (low, middle) if shorter.allowed else (middle + 1, high)
        self.prefixes.append(key[:high])
        return key[:high]

    def _ask(self, action: Action) -> Wait:
        return partial(self._chain.decide, self._principal, [action])

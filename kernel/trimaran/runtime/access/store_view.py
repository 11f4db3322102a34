"""The member's state, as authorizers and admission checks may read it."""

from __future__ import annotations

import threading
from collections.abc import Sequence

from trimaran.api.keyrange import KeyRange
from trimaran.api.policy import Action
from trimaran.member.member import Member
from trimaran.state.auth import allows
from trimaran.state.machine import Machine


class MemberStoreView:
    """Implements hooks.policy.StoreView. Create it on the member's thread, and set `member` when there is one."""

    def __init__(self) -> None:
        self.member: Member | None = None
        self._thread = threading.get_ident()

    @property
    def _machine(self) -> Machine:
        if self.member is None or threading.get_ident() != self._thread:
            raise RuntimeError("context.store can only be used while a request is checked, and only with inline=True")
        return self.member.machine

    @property
    def auth_enabled(self) -> bool:
        return self._machine.auth.enabled

    def count(self, key: bytes, range_end: bytes = b"") -> int:
        return self._machine.store.range(key, range_end, count_only=True).count

    def has_lease(self, lease: int) -> bool:
        return lease in self._machine.lessor

    def allows(self, user: str, action: Action) -> bool:
        auth = self._machine.auth
        return auth.user(user) is not None and allows(auth.rights(user), action)

    def roles_of(self, user: str) -> Sequence[str] | None:
        found = self._machine.auth.user(user)
        return None if found is None else tuple(found.roles)

    def ranges_of(self, role: str, *, write: bool) -> Sequence[KeyRange]:
        return self._machine.auth.ranges(role, write)

    def permits(self, user: str, key: bytes, range_end: bytes, *, write: bool) -> bool:
        rights = self._machine.auth.rights(user)
        return rights.root or (rights.write if write else rights.read).cover(key, range_end)

"""Decides on actions by one version of the policy. Pure, apart from a cache that only the member's thread uses.

Admin calls have no keys, but can get around the rules on keys. So a caller who is denied reading any key is denied
Snapshot, and one who is denied all keys is denied every admin call: it could create a user, or add a member.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from trimaran.api.keyrange import KeyRange
from trimaran.hooks.policy import Action, Decision, Principal, Verb, allow, deny
from trimaran_policy.index import RuleIndex
from trimaran_policy.roles import CLASSES, Role, Rule, digest

#: The number of users whose roles are cached.
CACHED_USERS_MAX: Final = 4096
#: The number of rules that a reason lists if a range needs several.
_RULES_SHOWN: Final = 3
SNAPSHOT: Final = "/etcdserverpb.Maintenance/Snapshot"


class _Bound(NamedTuple):
    """The roles of a principal with these groups, and the decisions that do not depend on keys."""

    groups: frozenset[str]
    roles: frozenset[int]
    call: Decision | None
    admin: Decision | None
    snapshot: Decision | None
    #: The allow rules that name the caller, by verb; None if it has none.
    own: Mapping[Verb, RuleIndex] | None = None


class Policy:
    def __init__(self, roles: Sequence[Role]) -> None:
        self.digest = digest(roles)
        self.role_count = len(roles)
        self.allow_count = sum(len(role.allow) for role in roles)
        self.deny_count = sum(len(role.deny) + int(role.denies_admin) for role in roles)
        self._by_user: dict[str, list[int]] = {}
        self._by_group: dict[str, list[int]] = {}
        self._by_class: dict[str, list[int]] = {name: [] for name in CLASSES}
        self._calls: dict[int, Decision] = {}
        self._admins: dict[int, Decision] = {}
        self._admin_denials: dict[int, Decision] = {}
        for number, role in enumerate(roles):
            for names, bindings in (
                (role.users, self._by_user),
                (role.groups, self._by_group),
                (role.classes, self._by_class),
            ):
                for name in names:
                    bindings.setdefault(name, []).append(number)
            if role.admin:
                self._admins[number] = allow(f"role {role.name}: admin")
            if role.denies_admin:
                self._admin_denials[number] = deny(f"role {role.name}: deny admin")
            # A role that only denies must not grant anything.
            if role.admin or role.allow or not (role.deny or role.denies_admin):
                self._calls[number] = allow(f"role {role.name}")
        allowed = [(number, role, rule) for number, role in enumerate(roles) for rule in role.allow]
        denied = [(number, role, rule) for number, role in enumerate(roles) for rule in role.deny]
        allowing = _by_verb([each for each in allowed if not each[2].is_personal], allowed=True)
        denying = _by_verb(denied, allowed=False)
        self._indexes = {verb: (allowing[verb], denying[verb]) for verb in allowing}
        self._personal = [each for each in allowed if each[2].is_personal]
        self._embedded = self._bind(frozenset(), self._by_class["embedded"])
        self._anonymous = self._bind(frozenset(), self._by_class["anonymous"])
        self._cache: dict[str, _Bound] = {}

    def authorize(self, principal: Principal, action: Action) -> Decision | None:
        bound = self._cache.get(principal.name)
        if bound is None or bound.groups is not principal.groups:
            bound = self._look_up(principal)
        verb, rpc, key, range_end = action
        indexes = self._indexes.get(verb)
        if indexes is None:
            if verb == Verb.CALL:
                return bound.call
            return bound.snapshot if rpc == SNAPSHOT else bound.admin
        allowing, denying = indexes
        roles = bound.roles
        if not range_end:
            decision = (denying.roles and denying.at(key, roles)) or allowing.at(key, roles)
            return decision or (bound.own[verb].at(key, roles) if bound.own else None)
        low, high = KeyRange(key, range_end).bounds
        if high is not None and high <= low:  # it has no keys; as with stored roles, all between its bounds counts
            low, high = high, low + b"\0"
        decision = denying.touching(low, high, roles) or _joined(allowing.covering(low, high, roles))
        return decision or (_joined(bound.own[verb].covering(low, high, roles)) if bound.own else None)

    def _look_up(self, principal: Principal) -> _Bound:
        name, groups = principal.name, principal.groups
        if principal.embedded:
            return self._embedded
        if not name and not groups:
            return self._anonymous
        bound = self._cache.pop(name, None)
        if bound is not None and bound.groups == groups:
            bound = bound._replace(groups=groups)
        else:
            roles = [*self._by_class["authenticated"], *self._by_user.get(name, ())]
            roles += [role for group in groups for role in self._by_group.get(group, ())]
            bound = self._bind(groups, roles)
            bound = bound._replace(own=self._own_rules(name, bound.roles))
        if name:
            if len(self._cache) >= CACHED_USERS_MAX:
                del self._cache[next(iter(self._cache))]
            self._cache[name] = bound
        return bound

    def _bind(self, groups: frozenset[str], roles: Sequence[int]) -> _Bound:
        ordered, held = sorted(roles), frozenset(roles)
        denial = _first(self._admin_denials, ordered) or self._lockout(held)
        admin = denial or _first(self._admins, ordered)
        snapshot = denial or self._snapshot_denial(held) or admin
        return _Bound(groups, held, _first(self._calls, ordered), admin, snapshot)

    def _own_rules(self, name: str, roles: frozenset[int]) -> Mapping[Verb, RuleIndex] | None:
        if not (name and name.isprintable()) or "/" in name:  # a/b would get keys of a
            return None
        rules = [(number, role, rule.for_user(name)) for number, role, rule in self._personal if number in roles]
        return _by_verb(rules, allowed=True) if rules else None

    def _lockout(self, roles: frozenset[int]) -> Decision | None:
        """A denial if the roles may neither read nor write any key. Only the empty prefix contains the empty key."""
        reading, writing = (self._indexes[verb][1].at(b"", roles) for verb in (Verb.READ, Verb.WRITE))
        if reading is None or writing is None:
            return None
        return deny(f"{reading.reason}, which includes admin calls")

    def _snapshot_denial(self, roles: frozenset[int]) -> Decision | None:
        hidden = self._indexes[Verb.READ][1].touching(b"", None, roles)
        return None if hidden is None else deny(f"{hidden.reason}, and a snapshot has all keys")


def _first(decisions: dict[int, Decision], roles: Sequence[int]) -> Decision | None:
    return next((decisions[role] for role in roles if role in decisions), None)


def _by_verb(rules: Iterable[tuple[int, Role, Rule]], *, allowed: bool) -> dict[Verb, RuleIndex]:
    """Index the rules, each of which comes with its role and that role's number."""
    decided = [(number, rule, Decision(allowed, f"role {role.name}: {rule.text}")) for number, role, rule in rules]
    reading = RuleIndex(each for each in decided if each[1].read)
    writing = RuleIndex(each for each in decided if each[1].write)
    return {Verb.READ: reading, Verb.WATCH: reading, Verb.WRITE: writing}


def _joined(decisions: Sequence[Decision]) -> Decision | None:
    if len(decisions) <= 1:
        return decisions[0] if decisions else None
    more = f"; and {len(decisions) - _RULES_SHOWN} more" if len(decisions) > _RULES_SHOWN else ""
    return allow("; ".join(each.reason for each in decisions[:_RULES_SHOWN]) + more)

"""Authorizes a request's needs: by the stored roles alone, or by the chain of authorizers if others are configured.

What only the stored roles have allowed is logged with its user, and checked again when it is applied. Anything else is
logged as the member's own request, so apply never needs a plugin.
A member that lags behind may not know a new user or permission yet. So it checks a denial again once it has caught up.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Final

from trimaran.api import errors
from trimaran.api.call import Call, InProcess, Internal
from trimaran.api.errors import ApiError
from trimaran.api.needs import READ, WRITE, Needs
from trimaran.api.policy import Action, Principal, Verb
from trimaran.member.activity import CallTimer
from trimaran.member.auth import CallerResolver
from trimaran.member.member import Member
from trimaran.member.pipeline.authorizers import Chain, Verdict
from trimaran.member.pipeline.lease_keys import FEW_KEYS, KeyCover
from trimaran.member.steps import Steps, run
from trimaran.state.auth import MEMBER, NOBODY, Who
from trimaran.state.auth_checks import check_needs
from trimaran.state.lease_condition import LeaseCondition, digest_outside

_NO_KEYS: Final[Sequence[Sequence[bytes]]] = ()


class AccessControl:
    """`chain` decides if `enforces` is true. It is then more than the stored roles, and applies without `auth enable`."""

    def __init__(self, member: Member, callers: CallerResolver, chain: Chain) -> None:
        self.member = member
        self.callers = callers
        self.chain = chain
        self.enforces = chain.enforces

    @property
    def identifies(self) -> bool:
        """Whether the caller's identity matters."""
        return self.enforces or self.member.machine.auth.enabled

    def check_roles(self, call: Call, needs: Needs, checks_token: bool = True) -> Who:
        """The caller, if the stored roles allow the request. Raises ApiError."""
        machine = self.member.machine
        if not checks_token:
            return MEMBER if isinstance(call, InProcess) else NOBODY
        who = self.callers.who(call)
        self.personalize(needs, who.user)
        check_needs(machine.auth, machine.lessor, who, needs)
        return who

    def personalize(self, needs: Needs, user: str) -> None:
        if needs.own_user or needs.own_role:
            needs.identify(user, self.member.machine.auth.has_role(user, needs.own_role))

    def explain(self, principal: Principal, action: Action, done: Callable[[Verdict], None]) -> None:
        """The verdict that a request with this action would get."""
        if self.identifies:
            self.chain.decide(principal, [action], done)
        else:
            verdict = Verdict()
            verdict.allowed, verdict.plugin, verdict.reason = True, "rbac", "authentication is not enabled"
            done(verdict)


class Authorization:
    """One authorization. `begin` calls `done` with this object, immediately or later.

    Attributes:
        error: None if the request is allowed.
        plugin, reason: the authorizer that decided, and its rule.
        who: the user to log the request with.
        lease_keys: the sorted keys of each lease in the needs, as the authorizers saw them.
        condition: what must still hold for these keys when the request is applied.
        caught_up: it has waited for the member to catch up.
        timer: may be set to the call's timer, which then records that wait.
        principal: may be set to the caller, if its credentials were verified in this turn.
        wants_lease_keys: set this to get `lease_keys` even if the stored roles decide.
        is_contended: set this if an earlier condition of the request has failed. The next one is then as wide as possible.
    """

    def __init__(
        self, access: AccessControl, call: Call, needs: Needs, checks_token: bool, done: Callable[[Authorization], None]
    ) -> None:
        self._access = access
        self._call = call
        self.needs = needs
        self._checks_token = checks_token
        self._done = done
        self.caught_up = False
        self.timer: CallTimer | None = None
        self.principal: Principal | None = None
        self._prefixes: Sequence[bytes] = ()
        self.wants_lease_keys = self.is_contended = False
        self.error: ApiError | None = None
        self.plugin = ""
        self.reason = ""
        self.who = NOBODY
        self.lease_keys = _NO_KEYS
        self.condition: LeaseCondition | None = None

    def begin(self) -> None:
        access, needs = self._access, self.needs
        asks_chain = access.enforces and bool(needs.actions) and not isinstance(self._call, Internal)
        if needs.leases is not None and (asks_chain or self.wants_lease_keys):
            if self._catches_up():
                return
            keys = [access.member.machine.lessor.keys_of(lease) for lease in needs.leases]
            # A lease's list changes when a key is attached, which may happen while a thread decides.
            self.lease_keys = [list(each) for each in keys] if access.chain.uses_threads else keys
        if asks_chain:
            self._ask_chain()
        else:
            self._check_roles()

    def _check_roles(self) -> None:
        try:
            self.who = self._access.check_roles(self._call, self.needs, self._checks_token)
        except ApiError as error:
            if not self._catches_up():
                self._end(error)
        else:
            self._end(None)

    def _ask_chain(self) -> None:
        access, needs = self._access, self.needs
        try:
            principal = self.principal = self.principal or access.callers.principal(self._call)
        except ApiError as error:
            self._end(error)
            return
        access.personalize(needs, principal.name)
        if needs.listed_keys is not None:
            run(self._ask_with_keys(principal, READ, needs.listed_keys()))
        elif any(self.lease_keys):
            run(self._ask_with_keys(principal, WRITE, self.lease_keys))
        else:
            access.chain.decide(principal, needs.actions, self._decided)

    def _ask_with_keys(self, principal: Principal, verb: Verb, key_lists: Iterable[Sequence[bytes]]) -> Steps:
        cover = KeyCover(self._access.chain, principal, verb, self.needs.path)
        for keys in key_lists:
            if len(cover.keys) + len(keys) <= FEW_KEYS and not self.is_contended:
                cover.keys += keys
            elif (denial := (yield from cover.search(keys))) is not None:
                self._decided(denial)
                return
            elif b"" in cover.prefixes:
                break
        self._prefixes = cover.prefixes
        self._access.chain.decide(principal, self.needs.actions + cover.actions(), self._decided)

    def _decided(self, verdict: Verdict) -> None:
        access, principal = self._access, self.principal
        assert principal is not None
        self.plugin, self.reason = verdict.plugin, verdict.reason
        if not verdict.allowed:
            may_have_new_role = not verdict.plugin and access.chain.uses_roles and bool(principal.name)
            if not (may_have_new_role and access.member.has_leader and self._catches_up()):
                # After the error for anonymous callers, etcd's clients log in.
                self._end(errors.UserEmpty() if principal.method == "none" else errors.PermissionDenied())
        elif not verdict.by_others:
            self._check_roles()
        # A role may have been revoked, and this request is not checked again.
        elif not (verdict.by_roles and access.member.machine.auth.enabled and self._catches_up()):
            self.who = MEMBER
            leases = self.needs.leases
            if leases is not None and self.needs.is_write:
                expected = digest_outside(self.lease_keys, self._prefixes)
                self.condition = LeaseCondition(list(leases), self._prefixes, expected)
            self._end(None)

    def _catches_up(self) -> bool:
        """Unless this member is known to have every acknowledged write: begin again once it has, and return True."""
        member = self._access.member
        if self.caught_up or self.needs.is_local or member.is_current:
            return False
        self.caught_up, self.principal = True, None
        if self.timer is not None:
            self.timer.catch_up()
        member.read(self._caught_up_or_failed)
        return True

    def _caught_up_or_failed(self, error: ApiError | None) -> None:
        if self.timer is not None:
            self.timer.caught_up()
        if error is None:
            self.begin()
        else:
            self._end(error)

    def _end(self, error: ApiError | None) -> None:
        self.error = None if error is None else error.with_traceback(None)  # its frames refer to this object
        self._done(self)

"""Authorizes a request's needs: by the stored roles alone, or by the chain of authorizers if others are configured.

What only the stored roles have allowed is logged with its user, and checked again when it is applied. Anything else is
logged as the member's own request, so apply never needs a plugin. If it needs a role too, it is applied only
while no role has changed.
A member that lags behind may not know a new user, token or permission. So it checks a denial again once it has caught up.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from functools import partial
from typing import Any, Final

from trimaran.api import errors
from trimaran.api.call import Call, InProcess, Internal
from trimaran.api.errors import ApiError
from trimaran.api.needs import READ, WRITE, Needs
from trimaran.api.policy import Action, Principal
from trimaran.member.access.authorizers import Chain, Verdict
from trimaran.member.access.callers import CallerResolver
from trimaran.member.access.lease_keys import KeyCover
from trimaran.member.base.steps import Resume, Wait
from trimaran.member.member import Member
from trimaran.state.auth import MEMBER, NOBODY, Who
from trimaran.state.auth_checks import check_needs
from trimaran.state.lease_condition import LeaseCondition, digest_outside

_LeaseKeys = Sequence[Sequence[bytes]]


class AccessControl:
    """`chain` decides if `enforces` is true. It is then more than the stored roles, and applies without `auth enable`.

    `needs_credentials`: clients may connect without a certificate, so the chain begins by denying anonymous callers.
    """

    def __init__(
        self, member: Member, callers: CallerResolver, chain: Chain, *, needs_credentials: bool = False
    ) -> None:
        self.needs_credentials = needs_credentials
        self.member = member
        self.callers = callers
        self.chain = chain
        self.enforces = chain.enforces
        #: Asks the other members for a token. The plugin that shares tokens sets it.
        self.find_token: Callable[[str, Resume], None] | None = None

    @property
    def identifies(self) -> bool:
        """Whether the caller's identity matters."""
        return self.enforces or self.member.machine.auth.enabled

    def catch_up(self, call: Call, resume: Resume) -> None:
        """Wait for every acknowledged write, and for the call's token if another member has it. Gives None or an ApiError."""
        self.member.read(partial(self._caught_up, call, resume))

    def _caught_up(self, call: Call, resume: Resume, error: ApiError | None) -> None:
        token = self.callers.unknown_token(call) if error is None and self.identifies else ""
        if token and self.find_token is not None:
            self.find_token(token, resume)
        else:
            resume(error)

    def wait_for_token(self, call: Call, resume: Resume) -> None:
        """`catch_up` for a request that otherwise needs no leader. Its only error is TokenPending."""
        if self.member.has_leader:
            self.catch_up(call, lambda error: resume(None if error is None else errors.TokenPending()))
        else:
            resume(errors.TokenPending())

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


class Query:
    """A request to authorize.

    Attributes:
        principal: the caller, if its credentials were verified in this turn.
        catch_up: waits as `AccessControl.catch_up` does.
        is_local: the member catches up only before it refuses a token that may be newer than its state.
        wants_lease_keys: the ruling has `lease_keys` even if the stored roles decide.
        is_contended: an earlier condition of the request has failed. The next one is then as wide as possible.
    """

    def __init__(
        self,
        call: Call,
        needs: Needs,
        catch_up: Wait,
        *,
        checks_token: bool = True,
        principal: Principal | None = None,
        is_local: bool = False,
        wants_lease_keys: bool = False,
        is_contended: bool = False,
    ) -> None:
        self.call: Final = call
        self.needs: Final = needs
        self.checks_token: Final = checks_token
        self.principal: Final = principal
        self.catch_up: Final = catch_up
        self.is_local: Final = is_local
        self.wants_lease_keys: Final = wants_lease_keys
        self.is_contended: Final = is_contended


class Ruling:
    """The result of an authorization.

    Attributes:
        error: None if the request is allowed.
        plugin, reason: the authorizer that decided, and its rule.
        who: the user to log the request with.
        lease_keys: the sorted keys of each lease in the needs, as the authorizers saw them.
        condition: what must still hold for these keys when the request is applied.
        auth_revision: that of the stored roles, if they have allowed a part of the request; otherwise 0.
        may_be_stale: a change of the stored roles that this member has not applied yet could give another result.
    """

    def __init__(
        self,
        error: ApiError | None,
        plugin: str = "",
        reason: str = "",
        *,
        who: Who = NOBODY,
        lease_keys: _LeaseKeys = (),
        condition: LeaseCondition | None = None,
        auth_revision: int = 0,
        may_be_stale: bool = False,
    ) -> None:
        self.error: Final = error
        self.plugin: Final = plugin
        self.reason: Final = reason
        self.who: Final = who
        self.lease_keys: Final = lease_keys
        self.condition: Final = condition
        self.auth_revision: Final = auth_revision
        self.may_be_stale: Final = may_be_stale


def authorize(access: AccessControl, query: Query) -> Generator[Wait, Any, Ruling]:
    """Decide with the member's state as it is. If that state may be too old for the decision, catch up and decide again."""
    needs, principal, member = query.needs, query.principal, access.member
    asks_chain = access.enforces and bool(needs.actions) and not isinstance(query.call, Internal)
    reads_lease_keys = needs.leases is not None and (asks_chain or query.wants_lease_keys)
    is_behind = reads_lease_keys and not query.is_local and not member.is_current
    plugin = reason = ""
    while True:
        if is_behind:
            error = yield query.catch_up
            if error is not None:
                return Ruling(error, plugin, reason)
            principal = None
        lease_keys = _lease_keys(access, needs) if reads_lease_keys else ()
        if asks_chain:
            ruling = yield from _by_chain(access, query, principal, lease_keys)
        else:
            ruling = _by_roles(access, query, lease_keys)
        if not ruling.may_be_stale or is_behind or member.is_current:
            return ruling
        if query.is_local or (asks_chain and ruling.error is not None and not member.has_leader):
            if ruling.error is None or not access.callers.may_be_new(query.call):
                return ruling
            if not member.has_leader:
                return Ruling(errors.TokenPending(), ruling.plugin, ruling.reason)
        is_behind, plugin, reason = True, ruling.plugin, ruling.reason


def _lease_keys(access: AccessControl, needs: Needs) -> _LeaseKeys:
    keys = [access.member.machine.lessor.keys_of(lease) for lease in needs.leases or ()]
    # A lease's list changes when a key is attached, which may happen while a thread decides.
    return [list(each) for each in keys] if access.chain.uses_threads else keys


def _by_roles(
    access: AccessControl, query: Query, lease_keys: _LeaseKeys, plugin: str = "", reason: str = ""
) -> Ruling:
    try:
        who = access.check_roles(query.call, query.needs, query.checks_token)
    except ApiError as error:
        return Ruling(error.with_traceback(None), plugin, reason, may_be_stale=True)  # its frames hold the request
    return Ruling(None, plugin, reason, who=who, lease_keys=lease_keys)


def _by_chain(
    access: AccessControl, query: Query, known: Principal | None, lease_keys: _LeaseKeys
) -> Generator[Wait, Any, Ruling]:
    needs, chain = query.needs, access.chain
    try:
        principal = known or access.callers.principal(query.call)
    except ApiError as error:
        return Ruling(error.with_traceback(None), may_be_stale=True)
    access.personalize(needs, principal.name)

    actions = needs.actions
    prefixes: Sequence[bytes] = ()
    if needs.listed_keys is not None or any(lease_keys):
        verb, key_lists = (WRITE, lease_keys) if needs.listed_keys is None else (READ, needs.listed_keys())
        cover = KeyCover(chain, principal, verb, needs.path)
        denial = yield from cover.include(key_lists, prefers_prefixes=query.is_contended)
        if denial is not None:
            return _denied(access, principal, denial)
        actions, prefixes = actions + cover.actions(), cover.prefixes

    if chain.uses_threads:
        verdict: Verdict = yield partial(chain.decide, principal, actions)
    else:
        verdict = chain.decide_inline(principal, actions)
    if not verdict.allowed:
        return _denied(access, principal, verdict)
    if not verdict.by_others:
        return _by_roles(access, query, lease_keys, verdict.plugin, verdict.reason)

    condition = None
    if needs.leases is not None and needs.is_write:
        condition = LeaseCondition(list(needs.leases), prefixes, digest_outside(lease_keys, prefixes))
    auth = access.member.machine.auth
    revision = auth.revision if verdict.by_roles and auth.enabled else 0
    return Ruling(
        None,
        verdict.plugin,
        verdict.reason,
        who=MEMBER,
        lease_keys=lease_keys,
        condition=condition,
        auth_revision=revision,
        may_be_stale=revision > 0,
    )


def _denied(access: AccessControl, principal: Principal, verdict: Verdict) -> Ruling:
    # After the error for anonymous callers, etcd's clients log in.
    error = errors.UserEmpty() if principal.method == "none" else errors.PermissionDenied()
    if verdict.failed and access.member.stopped is not None:  # its threads take no more work
        return Ruling(access.member.stopped, verdict.plugin, verdict.reason)
    may_have_new_role = not verdict.plugin and access.chain.uses_roles and bool(principal.name)
    return Ruling(error, verdict.plugin, verdict.reason, may_be_stale=may_have_new_role)

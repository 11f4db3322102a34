"""Authorizes the open watches of a stream again whenever permissions change, and limits the stream's age.

A watch outlives its token, as in etcd, so it is checked as the stream's latest caller, and not by `authorize`, which
verifies the call's credentials. It ends when its permission or its token is revoked, or its user is deleted.
Invariant: from a change of rules until a watch is authorized again, it delivers nothing.
"""

from __future__ import annotations

from functools import partial
from typing import Any, Final, Protocol

from trimaran.api import errors
from trimaran.api.call import AsTask, InProcess
from trimaran.api.errors import ApiError, StatusCode, StatusError
from trimaran.api.needs import WATCH, Needs
from trimaran.api.policy import Action, Event, Outcome, Principal, Request
from trimaran.member.access.authorizers import Verdict
from trimaran.member.access.callers import token_of
from trimaran.member.base.steps import Running, Steps, run
from trimaran.member.base.timers import Timer
from trimaran.mvcc.watch import Watcher
from trimaran.state.auth import MEMBER, NOBODY, Rights, Who
from trimaran.state.auth_checks import check_needs
from trimaran_server.pipeline.call import ServedCall

#: An authorizer that runs on threads may not know when its rules change, so open watches are checked at this interval.
RECHECK_S: Final = 10.0
_TOO_OLD: Final = "trimaran: the stream has reached --auth-stream-max-age; open a new one"


class WatchService(Protocol):
    def handle(self, request: Any, /) -> str:
        """Returns the reason if it refuses a new watch."""
        ...

    def on_half_close(self) -> None: ...

    def refuse(self, reason: str, /) -> str:
        """Respond that a new watch is refused."""
        ...

    def watchers(self) -> list[Watcher]: ...

    def revoke(self, watcher: Watcher, error: ApiError, /) -> bool:
        """End a watch with this error. False if it has ended already."""
        ...

    def pause(self) -> None:
        """Deliver nothing until `resume`."""
        ...

    def resume(self) -> None: ...

    def report_progress(self) -> None:
        """Send the current revision to each watch that is up to date."""
        ...


class WatchGuard:
    """Ends the watches of one stream that are no longer allowed. Implements access.callers.Guarded."""

    def __init__(self, call: ServedCall, service: WatchService) -> None:
        self._call = call
        self._access = access = call.access
        self._service = service
        self.principal = Principal()
        self._who = NOBODY
        #: Whether the principal is a user of the store.
        self._is_stored = False
        # What the watches were last checked against.
        self._rights: Rights | None = None
        self._chain_generation = access.chain.generation
        self._checking: Running | None = None
        self._recheck: Timer | None = None
        self._expiry: Timer | None = None
        self._first_principal: Principal | None = None
        self._has_caller_changed = False
        access.callers.guard(self)
        if access.enforces and access.chain.uses_threads:
            self._recheck = call.member.timers.call_after(RECHECK_S, self._check_periodically)
        self._restart_expiry()

    def added(self, principal: Principal, who: Who, *, is_stored: bool, is_outdated: bool) -> None:
        """`is_outdated`: permissions have changed since the authorization of the new watch began."""
        self.principal, self._who = principal, who
        self._is_stored = self._is_stored or is_stored
        if is_outdated and not self._call.ended:
            self._rights, self._chain_generation = None, -1  # unlike any real ones, so everything is checked
            self.auth_changed()

    def auth_changed(self) -> None:
        access, auth = self._access, self._call.member.machine.auth
        if access.callers.is_revoked(token_of(self._call.outer)):
            self._call.abort(errors.InvalidAuthToken())
            return
        was_stored, self._is_stored = self._is_stored, auth.user(self.principal.name) is not None
        if was_stored and not self._is_stored and access.identifies:
            for watcher in self._service.watchers():
                self._revoke(watcher, errors.PermissionDenied(), "", "the user was deleted")
        if not access.enforces:
            self._check_roles()
        elif self._chain_generation != access.chain.generation:
            self._chain_generation = access.chain.generation
            if self._checking is not None:
                self._checking.cancel()
            self._service.pause()
            self._checking = run(self._ask_chain())

    def _check_roles(self) -> None:
        machine = self._call.member.machine
        auth, user = machine.auth, self._who.user
        rights = auth.rights(user) if auth.enabled and user else None
        is_unchanged = rights is not None and rights == self._rights
        self._rights = rights
        if not auth.enabled or self._who is MEMBER or is_unchanged:
            return
        for watcher in self._service.watchers():
            needs = Needs(self._call.path)
            needs.actions.append(self._action(watcher))
            try:
                if user:
                    check_needs(auth, machine.lessor, Who(user, auth.revision), needs)
                else:  # it was created while auth was off
                    self._who = self._access.check_roles(self._call.outer, needs)
            except ApiError as error:
                self._revoke(watcher, error)

    def _check_periodically(self) -> None:
        self._recheck = self._call.member.timers.call_after(RECHECK_S, self._check_periodically)
        if self._checking is None or self._checking.done:
            self._checking = run(self._ask_chain())

    def _ask_chain(self) -> Steps:
        service, verdict = self._service, Verdict()
        for watcher in service.watchers():
            if not verdict.failed:  # otherwise each watch could wait for the timeout
                verdict = yield partial(self._access.chain.decide, self.principal, [self._action(watcher)])
            if not verdict.allowed:
                service.pause()
                self._revoke(watcher, errors.PermissionDenied(), verdict.plugin, verdict.reason)
        service.resume()

    def _action(self, watcher: Watcher) -> Action:
        return Action(WATCH, self._call.path, watcher.key, watcher.range_end)

    def _revoke(self, watcher: Watcher, error: ApiError, plugin: str = "", reason: str = "") -> None:
        if self._service.revoke(watcher, error):
            request = Request(self.principal, self._call.path, [self._action(watcher)])
            observe_watch(self._call, request, Outcome.DENIED, error.text, plugin, reason)

    def caller_verified(self, principal: Principal) -> None:
        """The age counts from the last check of the credentials, so a stream can resume its watches at any rate.

        That ends once they give another name or other groups: the earlier watches may depend on the former ones.
        """
        if self._first_principal is None:
            self._first_principal = principal
        self._has_caller_changed = self._has_caller_changed or principal != self._first_principal
        if not self._has_caller_changed:
            self._restart_expiry()

    def _restart_expiry(self) -> None:
        member = self._call.member
        if not member.config.stream_max_age_s or isinstance(self._call.outer, (InProcess, AsTask)):
            return
        if self._expiry is not None:
            self._expiry.cancel()
        # Up to a tenth earlier, so that clients that connected together do not all log in together.
        age_s = member.config.stream_max_age_s * (1 - member.random.randrange(1_000) / 10_000)
        self._expiry = member.timers.call_after(age_s, self._expire)

    def _expire(self) -> None:
        """After UNAVAILABLE, clients resume their watches on a new stream, with their current credentials."""
        if self._access.identifies:
            self._service.report_progress()  # or an idle watch would resume at a revision that may be compacted
            self._call.abort(StatusError(StatusCode.UNAVAILABLE, _TOO_OLD))
        else:
            self._restart_expiry()

    def close(self) -> None:
        self._access.callers.unguard(self)
        for each in (self._recheck, self._expiry):
            if each is not None:
                each.cancel()
        if self._checking is not None:
            self._checking.cancel()


def observe_watch(
    call: ServedCall, request: Request, outcome: Outcome, error: str, plugin: str = "", reason: str = ""
) -> None:
    observers = None if call.record is None else call.record.observers
    if observers is not None:
        action = request.actions[0]
        size_bytes = len(action.key) + len(action.range_end)
        revision = call.member.store.revision if outcome is Outcome.OK else 0
        event = Event(observers.unix_time(), request, outcome, revision, error, plugin, reason)
        observers.observe(event.measured(request_bytes=size_bytes, handled=outcome is Outcome.OK), size_bytes)

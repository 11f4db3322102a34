"""The request of a call that has only one, on its way through the stages. A refusal ends the call."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from google.protobuf.json_format import MessageToDict

from trimaran.api import errors
from trimaran.api.call import Internal
from trimaran.api.errors import ApiError
from trimaran.api.needs import Needs
from trimaran.api.policy import Outcome, Principal, Request
from trimaran.member.access.authorization import Query, Ruling
from trimaran.member.base.steps import Resume, Wait
from trimaran.state.entry import Kind
from trimaran.state.lease_condition import LeaseCondition
from trimaran.state.leases import digest
from trimaran_server.pipeline.admission import Admission
from trimaran_server.pipeline.call import ServedCall
from trimaran_server.pipeline.own_lease import choose_lease
from trimaran_server.pipeline.stages import Incoming, Stage

#: Plugins are not shown the fields of a longer request that was denied: converting them would cost more than the denial.
_DENIED_DETAILS_BYTES_MAX: Final = 4096


class SingleRequest(Incoming):
    def __init__(self, call: ServedCall, handle: Callable[..., Any], asks_plugins: bool) -> None:
        self.call, self.request = call, call.request
        self._handle = handle
        self._asks_plugins = asks_plugins
        #: Until when the request is authorized again if permissions or the keys of its leases change; 0 at first.
        self._retry_until = 0.0

    def describe(self) -> Needs:
        call = self.call
        needs, record = call.needs, call.record
        if record is not None:
            record.needs, call.awaits_plugins = needs, self._asks_plugins
            call.access.personalize(needs, record.principal.name)
            if needs.expiring is not None:  # plugins see the lease's ID
                choose_lease(call.member, needs.expiring)
        return needs

    def query(self, needs: Needs) -> Query:
        call, is_retry, verified = self.call, self._retry_until > 0, None
        record = call.record
        if record is not None and record.origin is None and record.principal.method != "none" and not is_retry:
            verified = record.principal
        return Query(
            call.outer,
            needs,
            self._catch_up,
            checks_token=call.spec.checks_token,
            principal=verified,
            is_local=needs.is_local,
            wants_lease_keys=needs.revokes and record is not None,
            is_contended=is_retry,
        )

    def _catch_up(self, resume: Resume) -> None:
        self.call.timer.catch_up()
        self.call.access.catch_up(self.call.outer, partial(self._caught_up, resume))

    def _caught_up(self, resume: Resume, error: ApiError | None) -> None:
        call, record = self.call, self.call.record
        call.timer.caught_up()
        if record is not None and record.principal.method == "none":  # its token may have arrived meanwhile
            record.principal = principal_of(call, record.origin)
        if record is not None or not call.cancelled:  # otherwise its stages end here, because nobody wants the result
            resume(error)

    def authorized(self, ruling: Ruling) -> None:
        call = self.call
        record = call.record
        call.authorized(ruling.who)
        call.auth_revision = ruling.auth_revision if ruling.auth_revision > 0 and call.needs.is_write else 0
        if record is not None:
            record.decided(ruling.plugin, ruling.reason)
            record.details = details_of(call, is_allowed=True)
            if call.needs.revokes and ruling.lease_keys:
                record.revoked = list(ruling.lease_keys[0])
            if call.needs.leases is not None and not isinstance(call.outer, Internal):
                self._set_condition(ruling)

    def _set_condition(self, ruling: Ruling) -> None:
        """Apply cannot ask plugins about keys that are attached to the request's leases meanwhile."""
        call = self.call
        condition = ruling.condition
        call.wrap = None
        if call.needs.revokes:
            if self._asks_plugins:
                call.wrap = partial(_revoke_if, digest(list(ruling.lease_keys[0])))
        elif condition is not None:
            call.wrap = partial(_conditional, condition)

    def to_admit(self) -> Request | None:
        call = self.call
        assert call.record is not None
        return None if self._retry_until > 0 and not call.needs.revokes else call.record.request(call.spec.path)

    def take_admission(self, admission: Admission) -> None:
        if self.call.ended:
            admission.finish()
        else:
            self.call.on_end = admission.finish

    def handle(self, _ruling: Ruling) -> Wait | None:
        call = self.call
        if call.record is not None:
            call.record.is_handled = True
            # A login has no actions, and no effect once its client has gone.
            changes = call.needs.is_write and bool(call.needs.actions)
            call.shielded = changes and call.spec.is_builtin and not call.spec.server_streaming
        is_resumed = call.timer.resume()
        if call.awaits_plugins:
            call.awaits_plugins = False
            call.timer.plugins_done()
        try:
            call.confirm()
            self._handle(call, call.request)
        except ApiError as error:
            call.fail(error)
        if is_resumed:
            call.timer.pause(call)
        is_conditional = call.wrap is not None or call.auth_revision > 0
        may_retry = is_conditional or (call.access.enforces and call.member.proposals.queued > 0)
        return self._until_retry if may_retry and not call.ended else None

    def _until_retry(self, resume: Resume) -> None:
        """Entries are applied only after the handler has returned. If the call ends instead, it drops this wait."""
        self.call.retry = partial(self._retry, resume)

    def _retry(self, resume: Resume) -> None:
        call = self.call
        call.retry = None
        self._retry_until = self._retry_until or call.member.deadline()
        if call.member.host.now() > self._retry_until:
            call.fail(errors.AuthOldRevision())
            return
        if call.needs.revokes:  # it deletes other keys now, so it is admitted again
            finish, call.on_end = call.on_end, None
            if finish is not None:
                finish()
        resume(None)

    def refuse(self, stage: Stage, error: ApiError, plugin: str = "", reason: str = "") -> None:
        call, record = self.call, self.call.record
        if record is not None:
            record.decided(plugin, reason, Outcome.REJECTED if stage is Stage.ADMIT else None)
            if stage is Stage.REQUIRE_OBSERVERS:
                record.observers = None
            elif stage is Stage.AUTHORIZE:
                record.details = details_of(call, is_allowed=False)
        call.fail(error)


def principal_of(call: ServedCall, origin: ServedCall | None) -> Principal:
    """Plugins see a service's request as that of the service's caller, even if the member makes it to clean up."""
    return call.access.callers.principal_or_anonymous(call.outer if origin is None else origin.outer)


def details_of(call: ServedCall, *, is_allowed: bool) -> dict[str, Any] | None:
    secrets = call.spec.secrets
    if secrets is None:
        return None
    if not is_allowed and len(call.data) > _DENIED_DETAILS_BYTES_MAX:
        return {}
    return {name: value for name, value in MessageToDict(call.request).items() if name not in secrets}


def _revoke_if(expected: bytes, _kind: Kind) -> tuple[Kind, bytes]:
    return Kind.LEASE_REVOKE_IF, expected


def _conditional(condition: LeaseCondition, kind: Kind) -> tuple[Kind, bytes]:
    return Kind.IF_LEASE_KEYS, condition.encode(kind)

"""The stages of a request, in order. They are the same for a call, a lease renewal and a new watch.

A new stage is a step in `Stages.serve`, and a member of `Stage`. Subclasses of `Incoming` differ only in how they
describe a request, pass it on, and report its refusal by each stage.

While there is nothing to check, a call and a renewal go from `validate` straight to their handler. `can_skip_stages`
decides that, so a stage that needs neither auth nor a plugin must change it too.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Any

from trimaran.api.call import Access, Internal
from trimaran.api.errors import ApiError, UserEmpty
from trimaran.api.needs import Needs
from trimaran.api.policy import Request
from trimaran.api.services import SPECS
from trimaran.member.access.authorization import Query, Ruling, authorize
from trimaran.member.access.port import PolicyPort
from trimaran.member.base.steps import Steps, Wait
from trimaran_server.pipeline.admission import Admission, Check
from trimaran_server.pipeline.call import ServedCall


class Stage(Enum):
    """Where a request was refused."""

    VALIDATE = auto()
    REQUIRE_OBSERVERS = auto()
    AUTHORIZE = auto()
    ADMIT = auto()


class Incoming:
    """One decoded request of a call. `Stages.serve` calls the methods in this order."""

    call: ServedCall
    request: Any

    def describe(self) -> Needs:
        """What the request does. It is valid."""
        return self.call.spec.describe(self.request)

    def query(self, needs: Needs) -> Query:
        """By default, the member's own state decides: the later messages of a stream must not wait for a leader."""
        return self.call.local_query(needs)

    def authorized(self, ruling: Ruling, /) -> None:
        """The request is allowed."""

    def to_admit(self) -> Request | None:
        """The request as admission checks see it; None if it has been admitted already."""
        raise NotImplementedError

    def take_admission(self, admission: Admission) -> None:
        """The checks have run. Call `admission.finish` when the request ends; by default, that is now."""
        admission.finish()

    def handle(self, ruling: Ruling, /) -> Wait | None:
        """Pass the request to its service. A wait that it returns ends if the request must be authorized again."""
        raise NotImplementedError

    def refuse(self, stage: Stage, error: ApiError, plugin: str = "", reason: str = "") -> None:
        raise NotImplementedError


class Stages:
    def __init__(self, port: PolicyPort, checks: list[Check]) -> None:
        self._port = port
        self._checks = checks

    def serve(self, incoming: Incoming) -> Steps:
        call = incoming.call
        try:
            validate(call, incoming.request)
        except ApiError as invalid:
            return incoming.refuse(Stage.VALIDATE, invalid)
        needs = incoming.describe()

        if call.spec.access is Access.OPEN and _lacks_credentials(call):
            return incoming.refuse(Stage.AUTHORIZE, UserEmpty())

        # Neither observers nor admission checks can refuse these.
        is_exempt = call.record is None or call.spec.is_vital or isinstance(call.outer, Internal)
        if not is_exempt and (unrecorded := _observers_refusal(call, needs)) is not None:
            return incoming.refuse(Stage.REQUIRE_OBSERVERS, unrecorded)

        while True:  # more than once only if a write was not applied, because permissions or its leases' keys changed
            ruling = yield from authorize(call.access, incoming.query(needs))
            if call.ended:
                return None
            if ruling.error is not None:
                return incoming.refuse(Stage.AUTHORIZE, ruling.error, ruling.plugin, ruling.reason)
            incoming.authorized(ruling)

            if self._checks and needs.actions and not is_exempt and (request := incoming.to_admit()) is not None:
                admission = Admission(self._port, self._checks, request, call)
                rejection = yield from admission.run()
                incoming.take_admission(admission)
                if call.ended:
                    return None
                if rejection is not None:
                    return incoming.refuse(Stage.ADMIT, rejection, admission.plugin)

            retry = incoming.handle(ruling)
            if retry is None:
                return None
            yield retry


def can_skip_stages(call: ServedCall) -> bool:
    """Whether auth is off, and no plugin could refuse a request of this call."""
    has_no_plugins = call.record is None or (call.spec.is_vital and not call.access.enforces)
    return has_no_plugins and not call.member.machine.auth.enabled


def validate(call: ServedCall, request: Any) -> None:
    """Raises ApiError."""
    check = call.spec.validate
    if check is not None:
        check(request, call.member.config)


def _lacks_credentials(call: ServedCall) -> bool:
    """A plugin's open method asks no authorizer. Unlike the login and the probes, it must not be open to the network."""
    if not call.access.needs_credentials or call.spec.path in SPECS:
        return False
    return call.access.callers.principal_or_anonymous(call.outer).method == "none"


def _observers_refusal(call: ServedCall, needs: Needs) -> ApiError | None:
    """A request is refused while a required observer could not record it."""
    observers = None if call.record is None else call.record.observers
    return observers.refusal(needs.is_write) if observers is not None and (needs.actions or needs.is_write) else None

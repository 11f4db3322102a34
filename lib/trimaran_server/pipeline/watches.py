"""A Watch stream. Each new watch goes through the stages, and a refusal affects only it. Then watch_guard.py takes over."""

from __future__ import annotations

from typing import Any, Final

from trimaran.api.errors import ApiError, TokenPending
from trimaran.api.needs import Needs
from trimaran.api.policy import Outcome, Request
from trimaran.member.access.authorization import Ruling
from trimaran.member.base.quota import FairQuota
from trimaran.member.base.steps import Wait, start
from trimaran_server.pipeline.call import ServedCall
from trimaran_server.pipeline.stages import Incoming, Stage, Stages
from trimaran_server.pipeline.streams import Messages
from trimaran_server.pipeline.watch_guard import WatchGuard, WatchService, observe_watch

_OUTCOMES: Final = {Stage.AUTHORIZE: Outcome.DENIED, Stage.ADMIT: Outcome.REJECTED}


class WatchMessages(Messages):
    """The requests of one stream."""

    def __init__(self, call: ServedCall, service: WatchService, quota: FairQuota, stages: Stages) -> None:
        super().__init__(call, service, quota, stages)
        self.watches = service
        self.guard = WatchGuard(call, service)

    def process(self, request: Any) -> None:
        needs = self.call.spec.describe(request)
        if needs.actions:
            start(self.stages.serve(_NewWatch(self, request, needs)))
        else:  # it cancels a watch, or asks for progress
            self.watches.handle(request)
            self.processed()

    def close(self) -> None:
        super().close()
        self.guard.close()


class _NewWatch(Incoming):
    def __init__(self, stream: WatchMessages, request: Any, needs: Needs) -> None:
        call = self.call = stream.call
        self.request = request
        callers = call.access.callers
        is_named = call.record is not None or call.access.identifies
        principal = callers.principal_or_anonymous(call.outer) if is_named else stream.guard.principal
        self._stream = stream
        self._needs = needs
        self._asked = Request(principal, call.path, needs.actions)
        # As they were before the authorization, which may take several turns.
        self._generation = callers.generation
        self._is_stored = call.member.machine.auth.user(principal.name) is not None

    def describe(self) -> Needs:
        return self._needs

    def authorized(self, _ruling: Ruling) -> None:
        call = self.call
        if self._asked.principal.method == "none" and call.access.identifies:  # its token may have arrived meanwhile
            principal = call.access.callers.principal_or_anonymous(call.outer)
            self._asked = Request(principal, call.path, self._needs.actions)
            self._is_stored = call.member.machine.auth.user(principal.name) is not None
        self._stream.guard.caller_verified(self._asked.principal)

    def to_admit(self) -> Request | None:
        return self._asked

    def handle(self, ruling: Ruling) -> Wait | None:
        call, stream, asked = self.call, self._stream, self._asked
        refusal = stream.watches.handle(self.request)
        observe_watch(call, asked, Outcome.FAILED if refusal else Outcome.OK, refusal, ruling.plugin, ruling.reason)
        is_outdated = self._generation != call.access.callers.generation
        stream.guard.added(asked.principal, ruling.who, is_stored=self._is_stored, is_outdated=is_outdated)
        stream.processed()
        return None

    def refuse(self, stage: Stage, error: ApiError, plugin: str = "", reason: str = "") -> None:
        if stage is not Stage.REQUIRE_OBSERVERS:
            observe_watch(self.call, self._asked, _OUTCOMES.get(stage, Outcome.FAILED), error.text, plugin, reason)
        if isinstance(error, TokenPending):  # clients reopen a stream, but give up a refused watch
            self.call.abort(error)
            return
        self._stream.watches.refuse(error.text if stage is Stage.VALIDATE else error.go_text)  # as etcd words them
        self._stream.processed()

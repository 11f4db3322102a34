"""Runs the admission checks on a request, in order, until one rejects it. A check that fails rejects it."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from trimaran.api.errors import ApiError, Canceled, StatusCode, StatusError
from trimaran.api.keyrange import prefix_range
from trimaran.api.policy import AdmissionCheck, Delay, Request
from trimaran.api.spans import Spans
from trimaran.member.pipeline.call import ServedCall
from trimaran.member.pipeline.port import PolicyPort
from trimaran.member.pipeline.results import checked_admission


class Check:
    def __init__(self, name: str, settings: AdmissionCheck) -> None:
        self.name = name
        self.admit = settings.admit
        self.finished = settings.finished
        self.inline = bool(settings.inline)
        self.timeout_s = float(settings.timeout_s)
        self.every_request = bool(settings.every_request)
        prefixes = settings.prefixes
        self._keys = None if prefixes is None else Spans([prefix_range(bytes(prefix)) for prefix in prefixes])

    def wants(self, request: Request) -> bool:
        if not request.puts and not request.deletes:
            return self.every_request
        keys = self._keys
        return keys is None or any(keys.cover(put.key) for put in request.puts) or any(map(keys.touch, request.deletes))

    def ask(self, request: Request) -> ApiError | Delay | None:
        """Raises what the plugin raises, and TypeError for an invalid result."""
        return checked_admission(self.name, self.admit(request))


def checks_for(checks: list[Check], request: Request) -> list[Check]:
    return [check for check in checks if check.wants(request)]


class Admission:
    """The checks of one request. `advance` calls `done` with this object, immediately or later.

    `error` is None if all have accepted the request. Otherwise `plugin` is the check that has rejected it.
    """

    def __init__(
        self,
        port: PolicyPort,
        checks: list[Check],
        request: Request,
        call: ServedCall,
        done: Callable[[Admission], None],
    ) -> None:
        self.error: ApiError | None = None
        self.plugin = ""
        self._port = port
        self._checks = checks
        self._request = request
        self._call = call
        self._done = done
        self._accepted = 0

    def advance(self) -> None:
        if self._call.ended:
            self.error = Canceled()
        if self.error is not None or self._accepted == len(self._checks):
            self._done(self)
            return
        check = self._checks[self._accepted]
        began = self._call.member.activity.stopwatch()
        if not check.inline:
            job = partial(_on_thread, check, self._request)
            self._port.run(check.name, job, check.timeout_s, partial(self._answered, check, began))
            return
        result: Any
        try:
            result = [check.ask(self._request)]
        except BaseException as failure:
            result = failure
        self._answered(check, began, result)

    def _answered(self, check: Check, began: float, result: Any) -> None:
        activity = self._call.member.activity
        activity.plugin_called(check.name, began, check.inline)
        opinion = self._failed(check, result) if isinstance(result, BaseException) else result[0]
        if opinion is None:
            self._accepted += 1
        elif isinstance(opinion, ApiError):
            self.error, self.plugin = opinion, check.name
        else:
            resume = partial(self._delayed, check, activity.stopwatch())
            self._call.member.timers.call_after(float(opinion.seconds), resume)
            return
        self.advance()

    def _delayed(self, check: Check, began: float) -> None:
        self._call.member.activity.plugin_called(check.name, began, False)
        self.advance()

    def _failed(self, check: Check, failure: BaseException) -> ApiError:
        self._port.failed(check.name, failure)
        text = f"trimaran: the admission check {check.name} failed; see the member's log"
        return StatusError(StatusCode.PERMISSION_DENIED, text)

    def finish(self) -> None:
        """The request has ended: tell the checks that accepted it."""
        for check in self._checks[: self._accepted]:
            if check.finished is not None:
                try:
                    check.finished(self._request)
                except BaseException as failure:
                    self._port.failed(check.name, failure)


def _on_thread(check: Check, request: Request) -> list[ApiError | Delay | None]:
    """In a list, to distinguish a returned error from a raised one."""
    return [check.ask(request)]

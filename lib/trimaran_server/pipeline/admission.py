"""Runs the admission checks on a request, in order, until one rejects it. A check that fails rejects it."""

from __future__ import annotations

from collections.abc import Generator
from functools import partial
from typing import Any

from trimaran.api.errors import ApiError, Canceled, StatusCode, StatusError
from trimaran.api.keyrange import prefix_range
from trimaran.api.policy import AdmissionCheck, Delay, Request
from trimaran.api.spans import Spans
from trimaran.member.access.port import PolicyPort
from trimaran.member.access.results import checked_admission
from trimaran.member.base.steps import Resume, Wait
from trimaran_server.pipeline.call import ServedCall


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


class Admission:
    """The checks of one request. `plugin` is the check that has rejected it."""

    def __init__(self, port: PolicyPort, checks: list[Check], request: Request, call: ServedCall) -> None:
        self.plugin = ""
        self._port = port
        self._checks = [(check, request) for check in checks if check.wants(request)]
        if call.record is not None and (grant := call.record.grant()) is not None:
            self._checks += [(check, grant) for check in checks if check.wants(grant)]
        self._call = call
        self._accepted = 0

    def run(self) -> Generator[Wait, Any, ApiError | None]:
        """Returns None if all checks have accepted the request. A check that has delayed it is asked again."""
        activity = self._call.member.activity
        while self._accepted < len(self._checks):
            if self._call.ended:
                return Canceled()
            check, request = self._checks[self._accepted]
            began = activity.stopwatch()
            if check.inline:
                result = _ask_inline(check, request)
            else:
                result = yield partial(self._port.run, check.name, partial(_ask, check, request), check.timeout_s)
            activity.plugin_called(check.name, began, check.inline)
            opinion = self._failed(check, result) if isinstance(result, BaseException) else result[0]
            if opinion is None:
                self._accepted += 1
            elif isinstance(opinion, ApiError):
                self.plugin = check.name
                return opinion
            else:
                began = activity.stopwatch()
                yield partial(self._delay, float(opinion.seconds))
                activity.plugin_called(check.name, began, False)
        return None

    def _delay(self, delay_s: float, resume: Resume) -> None:
        self._call.member.timers.call_after(delay_s, partial(resume, None))

    def _failed(self, check: Check, failure: BaseException) -> ApiError:
        self._port.failed(check.name, failure)
        text = f"trimaran: the admission check {check.name} failed; see the member's log"
        return self._call.member.stopped or StatusError(StatusCode.PERMISSION_DENIED, text)

    def finish(self) -> None:
        """The request has ended: tell the checks that accepted it."""
        for check, request in self._checks[: self._accepted]:
            if check.finished is not None:
                try:
                    check.finished(request)
                except BaseException as failure:
                    self._port.failed(check.name, failure)


def _ask_inline(check: Check, request: Request) -> Any:
    """Like a job on a thread, it gives an exception as its result."""
    try:
        return _ask(check, request)
    except BaseException as failure:
        return failure


def _ask(check: Check, request: Request) -> list[ApiError | Delay | None]:
    """In a list, to distinguish a returned error from a raised one."""
    return [check.ask(request)]

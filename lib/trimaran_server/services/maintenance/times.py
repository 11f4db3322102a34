"""The Times RPC: maps a time to a revision, and revisions to times. It reveals no keys, so any user may call it."""

from __future__ import annotations

from functools import partial
from typing import Final

from trimaran.api.errors import StatusCode, StatusError
from trimaran.api.messages import TimesRequest, TimesResponse
from trimaran_server.pipeline.call import ServedCall
from trimaran_server.pipeline.long_calls import reply_now, when_current

TIMES_PATH: Final = "/trimaran.History/Times"
#: A request is answered in one step.
REVISIONS_MAX: Final = 1_000


def times(call: ServedCall, request: TimesRequest) -> None:
    if len(request.revisions) > REVISIONS_MAX:
        text = f"{len(request.revisions)} revisions in one request: ask for at most {REVISIONS_MAX}"
        raise StatusError(StatusCode.INVALID_ARGUMENT, text, retry_safe=True)
    when_current(call, partial(_reply, call, request))


def _reply(call: ServedCall, request: TimesRequest) -> None:
    member = call.member
    store, recorded = member.store, member.machine.times
    readable = range(max(store.compact_revision, 1), store.revision + 1)
    response = TimesResponse(now=member.host.unix_time_s(), oldest_revision=readable.start, recording=True)
    response.seconds.extend([(recorded.second_of(each) or 0) if each in readable else 0 for each in request.revisions])
    if request.second > 0:
        found = recorded.revision_at(request.second, store.revision) or 0
        candidates = recorded.candidates(request.second, store.revision, response.now)
        if candidates is not None and candidates[1] in readable:
            raise _ambiguous(*candidates, found)
        response.revision = found if found in readable else 0
    response.oldest_second = recorded.oldest_second(store.compact_revision) or 0
    response.newest_second = recorded.last
    reply_now(call, response)


def _ambiguous(first: int, last: int, recorded: int) -> StatusError:
    """The error for an ambiguous time. A field in the response would be ignored by older clients."""
    text = f"that time is ambiguous, because a member's clock was wrong: the candidates are revisions {first} to {last}"
    hint = f", and the recorded times give {recorded}" if recorded else ""
    return StatusError(StatusCode.FAILED_PRECONDITION, text + hint, retry_safe=True)

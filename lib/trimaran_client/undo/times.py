"""Times and revisions: the client's side of the Times RPC.

A time stands for the state at the beginning of its second. Relative times count from the member's clock.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import Final, TypeAlias

from trimaran.api import messages as pb
from trimaran.api.errors import ApiError, Compacted, FutureRev, PermissionDenied, StatusCode, StatusError
from trimaran_client.calls.backend import Backend
from trimaran_client.calls.watching import Watch
from trimaran_client.data.requests import Get, WatchFrom
from trimaran_client.data.values import WatchCompacted
from trimaran_client.process.log_relay import LOG
from trimaran_client.undo.errors import HistoryCompacted, TimesUnavailable
from trimaran_support.times import format_time, parse_time

#: Text such as "10m" or "2026-03-14T09:26:53Z", a datetime (local time if it is naive), or an age.
TimeLike: TypeAlias = str | datetime | timedelta

_PATH: Final = "/trimaran.History/Times"
_REVISIONS_PER_CALL: Final = 1_000
#: The members' clocks may differ by this much without a warning.
_SKEW_S: Final = 5


async def ask_times(backend: Backend, revisions: Sequence[int] = ()) -> pb.TimesResponse | None:
    """For work that can do without times. None with etcd, or with an authorizer that allows nothing but keys."""
    try:
        return await _call(backend, 0, revisions)
    except PermissionDenied:
        return None


async def _call(backend: Backend, second: int, revisions: Sequence[int]) -> pb.TimesResponse | None:
    """None if the server lacks the RPC."""
    request = pb.TimesRequest(second=second, revisions=revisions)
    try:
        return pb.TimesResponse.FromString(await backend.call(_PATH, request.SerializeToString()))
    except ApiError as error:
        if error.code is StatusCode.UNIMPLEMENTED:
            return None
        if isinstance(error, StatusError) and error.code is StatusCode.FAILED_PRECONDITION:
            raise TimesUnavailable(error.text) from None
        raise


async def _recorded(backend: Backend, second: int = 0, revisions: Sequence[int] = ()) -> pb.TimesResponse:
    response = await _call(backend, second, revisions)
    if response is None or not response.recording:
        raise TimesUnavailable
    return response


def _datetime(second: int) -> datetime | None:
    return datetime.fromtimestamp(second, UTC) if second else None


def _second(when: TimeLike, now: int) -> int:
    if isinstance(when, str):
        return int(parse_time(when, now))
    if isinstance(when, datetime):
        return int(when.timestamp())
    if isinstance(when, timedelta):
        return int(now - when.total_seconds())
    raise TypeError(f"a time must be text, a datetime or a timedelta, not {type(when).__name__}")


def warn_if_ahead(times: pb.TimesResponse) -> None:
    if times.newest_second > times.now + _SKEW_S:
        LOG.warning(
            "the latest revisions have the time %s, but the member's clock shows %s: a clock is or was wrong, so use revisions",
            format_time(times.newest_second),
            format_time(times.now),
        )


async def revision_at(backend: Backend, when: TimeLike) -> int:
    clock = await _recorded(backend)
    warn_if_ahead(clock)
    second = max(_second(when, clock.now), 1)
    if second > max(clock.now, clock.newest_second) + _SKEW_S:
        raise FutureRev(f"{format_time(second)} is in the future: the member's clock shows {format_time(clock.now)}")
    found = await _recorded(backend, second, [clock.oldest_revision])
    if found.revision:
        return found.revision
    is_too_old = second < found.oldest_second
    if is_too_old and (found.seconds[0] or found.oldest_revision > clock.oldest_revision):
        raise HistoryCompacted(found.oldest_revision, _datetime(found.oldest_second))
    oldest = f"the oldest available time is {format_time(found.oldest_second)}, and " if is_too_old else ""
    raise TimesUnavailable(
        f"no times were recorded around {format_time(second)}: {oldest}the oldest revision is {found.oldest_revision}"
    )


async def time_of(backend: Backend, revision: int) -> datetime | None:
    found = await _recorded(backend, revisions=[revision])
    if revision > found.header.revision:
        raise FutureRev
    if revision < found.oldest_revision:
        raise HistoryCompacted(found.oldest_revision, _datetime(found.oldest_second))
    return _datetime(found.seconds[0])


async def known_times(backend: Backend, revisions: Sequence[int]) -> list[datetime | None]:
    """The time of each revision; None where it is unknown, for whatever reason."""
    times: list[datetime | None] = []
    for start in range(0, len(revisions), _REVISIONS_PER_CALL):
        asked = revisions[start : start + _REVISIONS_PER_CALL]
        found = await ask_times(backend, revisions=asked)
        times += [None] * len(asked) if found is None else map(_datetime, found.seconds)
    return times


async def compaction_error(backend: Backend, key: bytes) -> HistoryCompacted:
    """The error for a read of `key` that has raised Compacted."""
    found = await ask_times(backend)
    if found is None:
        return HistoryCompacted(await oldest_revision(backend, key))
    return HistoryCompacted(found.oldest_revision, _datetime(found.oldest_second))


async def oldest_revision(backend: Backend, key: bytes) -> int:
    """The oldest readable revision, without the Times RPC: only a watch reveals it. `key` is any readable key."""
    try:
        await backend.range(Get(key, revision=1, count_only=True))
    except Compacted:
        try:
            async with Watch(backend, WatchFrom(key, None, 1)) as watch:
                await watch.next_batch()
        except WatchCompacted as compacted:
            return compacted.compact_revision
    return 1

"""The promises about watches in etcd's API documentation, with one function for each.

Pure. Each function checks one watch from its creation to its end; `ordered` and `unique` also check a client's chain of
watches that continue each other. The timeline has the expected events; where these are unknown, missing events are no
violation.
Source: etcd Documentation/learning/api_guarantees.md (Watch APIs), tests/robustness/validate/watch.go (prev_kv, filters).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import pairwise
from typing import Final

from trimaran_client.data.values import Event, EventKind
from trimaran_testing.sim.history import (
    Batch,
    Closed,
    ProgressNotice,
    Seen,
    WatchCompaction,
    WatchRecord,
)
from trimaran_testing.sim.rpc import keys_of
from trimaran_testing.sim.timeline import Timeline, start
from trimaran_testing.sim.verdict import Verdict

Promise = Callable[[WatchRecord, Timeline], Iterator[str]]


def check(timeline: Timeline) -> Verdict:
    """Reports at most one violation of each promise and watch, because the first has the most information."""
    verdict = Verdict()
    for watch in timeline.history.watches:
        for name, promise in PROMISES.items():
            for text in promise(watch, timeline):
                verdict.add(f"watch: {name}", text, watch)
                break
    return verdict


def ordered(watch: WatchRecord, timeline: Timeline) -> Iterator[str]:
    """Events come in the order of revisions, also over a chain of watches."""
    events = [*_chain(watch, timeline), *watch.events]
    for before, after in pairwise(events):
        if after.revision < before.revision:
            yield f"{_line(after)} arrived after {_line(before)}"


def unique(watch: WatchRecord, timeline: Timeline) -> Iterator[str]:
    """No event comes twice, also over a chain of watches, unless the client requested it again."""
    seen = {(event.revision, event.kv.key) for event in _chain(watch, timeline)}
    first = start(watch)
    for event in watch.events:
        mark = (event.revision, event.kv.key)
        if mark in seen:
            yield f"{_line(event)} arrived twice"
        if first is not None and event.revision < first:
            yield f"{_line(event)} is before revision {first}, where the watch starts"
        seen.add(mark)


def reliable(watch: WatchRecord, timeline: Timeline) -> Iterator[str]:
    """No event is missing before the last one; for an open watch in a quiet cluster, none at all."""
    upto = max((event.revision for event in watch.events), default=0)
    if _is_open(watch) and timeline.history.quiet is not None:
        upto = timeline.last
    yield from _missing(watch, timeline, upto)


def atomic(watch: WatchRecord, _timeline: Timeline) -> Iterator[str]:
    """All events of a revision come in one message, or in one that is marked as fragments."""
    last = 0
    fragment = False
    for seen in watch.seen:
        if not isinstance(seen, Batch) or not seen.events:
            continue
        if seen.events[0].revision == last and not fragment:
            yield f"the events of revision {last} arrived in two messages"
        last, fragment = seen.events[-1].revision, seen.fragment


def resumable(watch: WatchRecord, timeline: Timeline) -> Iterator[str]:
    """A watch from an old revision gets all later events, or an error if they were compacted, and only then."""
    first = start(watch)
    for seen in watch.seen:
        if isinstance(seen, WatchCompaction) and first is not None:
            due = max([first, *(event.revision + 1 for event in watch.events)])
            if seen.compact_revision <= due:
                yield f"reported {seen.compact_revision} as compacted, although the next revision was {due}"
            if not timeline.was_compacted(seen.compact_revision, seen.at):
                yield f"reported {seen.compact_revision} as compacted, but no client requested this"
    if watch.request.start_revision and watch.events:
        yield from _missing(watch, timeline, watch.events[0].revision)


def bookmarkable(watch: WatchRecord, timeline: Timeline) -> Iterator[str]:
    """A progress notification means that all events up to its revision have arrived, and none will follow."""
    notice = 0
    for seen in watch.seen:
        if isinstance(seen, ProgressNotice):
            notice = max(notice, seen.revision)
        elif isinstance(seen, Batch):
            for event in seen.events:
                if event.revision <= notice:
                    yield f"{_line(event)} arrived after a progress notification for revision {notice}"
    for number, seen in enumerate(watch.seen):
        if isinstance(seen, ProgressNotice):
            yield from _missing(watch, timeline, seen.revision, number)


def told_before(watch: WatchRecord, timeline: Timeline) -> Iterator[str]:
    """With prev_kv, each event has the previous state, unless it is compacted; without prev_kv, no event has it."""
    for batch in _batches(watch):
        for event in batch.events:
            truth = timeline.events.get(event.revision, {}).get(event.kv.key)
            if event.prev_kv is not None and not watch.request.prev_kv:
                yield f"{_line(event)} shows the previous state, which was not requested"
            if truth is None or not watch.request.prev_kv or (event.revision, event.kv.key) in timeline.prev_unknown:
                continue
            if event.prev_kv == truth.prev_kv:
                continue
            if event.prev_kv is not None or not timeline.was_compacted(event.revision, batch.at):
                yield f"{_line(event)} shows {event.prev_kv} as the previous state, which was {truth.prev_kv}"


def filtered(watch: WatchRecord, _timeline: Timeline) -> Iterator[str]:
    """Only requested events arrive."""
    for event in watch.events:
        if not _wanted(watch, event):
            yield f"{_line(event)} was not requested"


def true(watch: WatchRecord, timeline: Timeline) -> Iterator[str]:
    """An event has what was written: value, lease, revisions and version; a deletion has the key and its revision."""
    for event in watch.events:
        changes = timeline.events.get(event.revision)
        if changes is None:
            continue
        truth = changes.get(event.kv.key)
        if truth is None or (truth.kind, truth.kv) != (event.kind, event.kv):
            yield f"{_line(event)}, but was {truth}"


#: By the name that is used to report a violation.
PROMISES: Final[dict[str, Promise]] = {
    "ordered": ordered,
    "unique": unique,
    "reliable": reliable,
    "atomic": atomic,
    "resumable": resumable,
    "bookmarkable": bookmarkable,
    "prev_kv": told_before,
    "filtered": filtered,
    "true": true,
}


def _missing(watch: WatchRecord, timeline: Timeline, upto: int, messages: int | None = None) -> Iterator[str]:
    """The missing events of a watch up to a revision, in its first `messages` messages (None: all)."""
    first = start(watch)
    if first is None:
        return
    had = {
        (event.revision, event.kv.key)
        for batch in _batches(watch, messages)
        for event in batch.events
        if event.revision <= upto
    }
    for revision in range(max(first, 2), min(upto, timeline.last) + 1):
        for key, event in timeline.events.get(revision, {}).items():
            if _wanted(watch, event) and (revision, key) not in had:
                yield f"{_line(event)} is missing, although the watch had reached revision {upto}"


def _batches(watch: WatchRecord, messages: int | None = None) -> list[Batch]:
    seen: tuple[Seen, ...] = watch.seen if messages is None else watch.seen[:messages]
    return [each for each in seen if isinstance(each, Batch)]


def _chain(watch: WatchRecord, timeline: Timeline) -> list[Event]:
    """The events that the client had before it requested this watch, and did not request again."""
    events: list[Event] = []
    first, at = start(watch), watch.resumes
    while at is not None and first is not None:
        earlier = timeline.history.watches[at]
        events = [event for event in earlier.events if event.revision < first] + events
        at = earlier.resumes
    return events


def _is_open(watch: WatchRecord) -> bool:
    return not any(isinstance(seen, Closed | WatchCompaction) for seen in watch.seen)


def _wanted(watch: WatchRecord, event: Event) -> bool:
    request = watch.request
    wanted = request.deletes if event.kind is EventKind.DELETE else request.puts
    return wanted and event.kv.key in keys_of(request)


def _line(event: Event) -> str:
    what = "deletion" if event.kind is EventKind.DELETE else f"put of {event.kv.value!r}"
    return f"the {what} of {event.kv.key!r} at revision {event.revision}"

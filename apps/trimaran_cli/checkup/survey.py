"""Collects the facts about a cluster. It changes no data, and needs no leader.

Every member is read twice, a second apart. A member describes itself through /trimaran.Diagnostics/Describe if it can,
so its client URL need not be reachable from here. Otherwise it is visited: Status, /metrics and the TLS handshake.
Invariant: members are asked concurrently, and a URL that did not respond is not tried again.
"""

from __future__ import annotations

import re
import time
from base64 import b64encode
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import TypeVar

import trio
from google.protobuf.struct_pb2 import Struct

from trimaran.api import messages as pb
from trimaran.api.errors import ApiError, StatusCode
from trimaran.api.gotext import escaped
from trimaran_cli.checkup import probes
from trimaran_cli.checkup.visits import Visit, Visitor, reason_of
from trimaran_cli.ctl.calls import call
from trimaran_cli.ctl.exits import EXIT_BAD_CONNECTION, Failed
from trimaran_client.remote.endpoint import is_directory
from trimaran_diagnostics.checkup import readings
from trimaran_diagnostics.checkup.facts import (
    ANY_KEY,
    INTERVAL_S,
    Absent,
    Alarm,
    Certificate,
    Facts,
    Listener,
    Listing,
    Member,
    Reading,
)
from trimaran_diagnostics.checkup.remedies import renew_or

T = TypeVar("T")


@dataclass(slots=True)
class _Subject:
    """A member during the survey. `visit` is set if it responded at a client URL."""

    id: int
    name: str
    client_urls: Sequence[str] = ()
    peer_urls: Sequence[str] = ()
    visit: Visit | None = None
    is_described: bool = False
    #: It responded to another member, but with an error instead of a description.
    has_refused: bool = False
    readings: list[Reading] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)
    allows_anonymous: bool = False


class Survey:
    def __init__(self, visitor: Visitor) -> None:
        self._visitor = visitor
        self._subjects: dict[int, _Subject] = {}
        self._visits: dict[str, Visit] = {}
        #: What could not be checked, and why.
        self._unchecked: list[tuple[str, str]] = []
        self._alarms: list[Alarm] = []
        #: Why no member could be asked for a description; empty if they were.
        self._not_described = ""

    async def facts(self, urls: Sequence[str], cert_file: str) -> Facts:
        """Survey the cluster. `cert_file` is the user's certificate, if any. Raises Failed if no endpoint responds."""
        given = await _gather(partial(self._visit, url) for url in dict.fromkeys(urls))
        entry = _entry(given)
        if entry.has_timed_out:  # so would every other call
            self._not_described = entry.status_error
            self._infer_members(entry, entry.status_error)
        else:
            await _gather([partial(self._list_members, entry), partial(self._describe, entry.url)])
        self._add_visited(each for each in given if each.cluster_id in (entry.cluster_id, 0))
        await _gather(partial(self._find, each) for each in self._subjects.values() if not each.readings)
        first = await self._listings(given)
        await _gather([partial(trio.sleep, INTERVAL_S), partial(self._list_alarms, entry)])
        await self._read_again(entry.url)
        listings = _in_either(first, await self._listings(given))
        return replace(self._summary(given, self._own_certificates(cert_file)), listings=listings)

    async def _visit(self, url: str) -> Visit:
        if url not in self._visits:
            self._visits[url] = await self._visitor.visit(url)
        return self._visits[url]

    def _subject(self, id: int, name: str = "") -> _Subject:
        subject = self._subjects.setdefault(id, _Subject(id, ""))
        subject.name = subject.name or name
        return subject

    # -- the first reading

    async def _list_members(self, entry: Visit) -> None:
        request, client = pb.MemberListRequest(linearizable=False), self._visitor.client
        try:
            listed = await call(client, "Cluster/MemberList", request, pb.MemberListResponse, endpoint=entry.url)
        except ApiError as error:
            self._infer_members(entry, self._visitor.why(error))
            return
        for each in listed.members:
            subject = self._subject(each.ID, each.name)
            subject.client_urls, subject.peer_urls = list(each.clientURLs), list(each.peerURLs)

    def _infer_members(self, entry: Visit, reason: str) -> None:
        self._unchecked.append(("members other than the endpoints", reason))
        for id in (id for id, is_connected in entry.peers.items() if not is_connected):
            self._subject(id).errors.append(f"the member at {entry.url} has no connection to it")

    async def _describe(self, url: str, *, again: bool = False) -> None:
        try:
            data = await self._visitor.client.backend.call("/trimaran.Diagnostics/Describe", b"", endpoint=url)
        except ApiError as error:
            if again:
                self._unchecked.append(("whether members keep up", reason_of(error)))
            else:
                is_unknown = error.code is StatusCode.UNIMPLEMENTED
                self._not_described = (
                    "the server has no diagnostics service" if is_unknown else self._visitor.why(error)
                )
            return
        response = pb.DescribeResponse.FromString(data)
        for asked in response.members:
            subject = self._subject(asked.ID, asked.name)
            if asked.error:
                subject.errors.append(f"from {url}: {asked.error}")
                subject.has_refused = asked.has_responded
        for each in response.descriptions:
            if self._subject(each.member_id).is_described or not again:
                self._add_description(self._subject(each.member_id), each.json)

    def _add_description(self, subject: _Subject, text: str) -> None:
        try:
            reading, problems = readings.from_description(text, trio.current_time())
        except ValueError as error:
            subject.errors.append(str(error))
            return
        subject.is_described = True
        subject.readings.append(reading)
        self._unchecked += [(f"a certificate of {_label(subject)}", problem) for problem in problems]

    def _add_visited(self, visits: Iterable[Visit]) -> None:
        for visit in visits:
            if visit.reading is not None:
                subject = self._subject(visit.member_id)
                subject.visit = subject.visit or visit
                subject.readings = subject.readings or [visit.reading]

    async def _find(self, subject: _Subject) -> None:
        """Visit the member's client URLs, and check who responds: 127.0.0.1, for example, may lead to another one."""
        for visit in await _gather(partial(self._visit, url) for url in subject.client_urls):
            if visit.reading is None:
                subject.errors.append(f"{visit.url}: {visit.status_error}")
            elif visit.member_id != subject.id:
                subject.errors.append(f"{visit.url}: another member responds there")
            else:
                self._add_visited([visit])

    async def _list_alarms(self, entry: Visit) -> None:
        """Get the alarms from the status (no leader needed, but root-only in some etcd versions), or else by RPC."""
        if entry.alarms is not None:
            self._alarms = entry.alarms
            return
        if entry.has_timed_out:
            self._unchecked.append(("alarms", entry.status_error))
            return
        request, client = pb.AlarmRequest(action=pb.AlarmRequest.GET), self._visitor.client
        try:
            listed = await call(client, "Maintenance/Alarm", request, pb.AlarmResponse, endpoint=entry.url)
        except ApiError as error:
            self._unchecked.append(("alarms", self._visitor.why(error)))
            return
        names = {number: name for name, number in pb.AlarmType.items()}
        self._alarms = [Alarm(each.memberID, names.get(each.alarm, "UNKNOWN")) for each in listed.alarms]

    async def _listings(self, given: Sequence[Visit]) -> dict[str, Listing]:
        """Ask each given member for the others. Members that were forced separately have the same cluster ID."""
        found: dict[str, Listing] = {}

        async def ask(url: str) -> None:
            request, client = pb.MemberListRequest(linearizable=False), self._visitor.client
            try:
                response = await call(client, "Cluster/MemberList", request, pb.MemberListResponse, endpoint=url)
            except ApiError as error:
                self._unchecked.append(("whether the endpoints list each other", self._visitor.why(error)))
            else:
                header = response.header
                found[url] = Listing(
                    header.cluster_id, header.member_id, frozenset(each.ID for each in response.members)
                )

        responding = [each for each in given if each.cluster_id]
        if len({each.member_id for each in responding}) > 1:
            await _gather(partial(ask, each.url) for each in responding)
        return dict(sorted(found.items()))

    # -- the second reading

    async def _read_again(self, url: str) -> None:
        present = [each for each in self._subjects.values() if each.readings]
        described = [each for each in present if each.is_described]
        work: list[Callable[[], Awaitable[None]]] = [
            partial(self._revisit, each) for each in present if not each.is_described
        ]
        if described:
            work += [partial(self._describe, url, again=True), partial(self._ask_authorizers, url, described)]
        await _gather(work)

    async def _ask_authorizers(self, url: str, subjects: Iterable[_Subject]) -> None:
        """Ask one member whether anonymous reads are allowed. Mismatched authorizers are reported separately."""
        question = Struct()
        question.update({"verb": "read", "rpc": "/etcdserverpb.KV/Range", "anonymous": True})
        question["key"] = b64encode(ANY_KEY).decode()
        path, backend = "/trimaran.Authorization/CanI", self._visitor.client.backend
        try:
            answer = Struct.FromString(await backend.call(path, question.SerializeToString(), endpoint=url))
        except ApiError as error:
            self._unchecked.append(("anonymous access", reason_of(error)))
            return
        for each in subjects:
            each.allows_anonymous = answer.fields["allowed"].bool_value

    async def _revisit(self, subject: _Subject) -> None:
        assert subject.visit is not None
        url = subject.visit.url
        visit = await self._visitor.visit(url, with_status=not subject.visit.has_timed_out)
        if visit.reading is None:
            subject.readings.clear()
            subject.errors.append(f"{url}: it stopped responding during the check")
            return
        if visit.member_id != subject.id:
            self._unchecked.append((f"most of {_label(subject)}", f"{url} leads to several members"))
            return
        listeners = _advertised_listeners(subject, url)
        if any(each.side == "client" and not each.is_local for each in listeners):
            await self._try_anonymously(subject, url)
        secure = [each for each in (url, *subject.peer_urls) if each.startswith(("https:", "unixs:"))]
        certificates = [each for each in await _gather(partial(self._certificate, each) for each in secure) if each]
        # Described members measure their clocks against another reference.
        clock = visit.reading.clock if self._not_described else None
        subject.readings.append(replace(visit.reading, listeners=listeners, certificates=certificates, clock=clock))

    async def _try_anonymously(self, subject: _Subject, url: str) -> None:
        try:
            subject.allows_anonymous = await self._visitor.allows_anonymous(url, ANY_KEY)
        except ApiError as error:
            self._unchecked.append((f"anonymous access to {_label(subject)}", reason_of(error)))

    def _own_certificates(self, path: str) -> list[Certificate]:
        try:
            return [probes.certificate_in("--cert", path)] if path else []
        except probes.ProbeFailed as error:
            self._unchecked.append(("--cert", str(error)))
            return []

    async def _certificate(self, url: str) -> Certificate | None:
        try:
            return await self._visitor.certificate(url)
        except probes.ProbeFailed as error:
            self._unchecked.append((f"the certificate at {url}", str(error)))
            return None

    # -- the result

    def _summary(self, given: Sequence[Visit], own_certificates: Sequence[Certificate]) -> Facts:
        subjects = sorted(self._subjects.values(), key=lambda each: (each.name, each.id))
        present = [each for each in subjects if each.readings]
        absent = [each for each in subjects if not each.readings and not self._is_only_hidden(each)]
        absent_urls = {url for each in absent for url in each.client_urls}
        return Facts(
            now=time.time(),
            members=[
                Member(each.id, self._name(each), each.readings[0], _last_reading(each), each.allows_anonymous)
                for each in present
            ],
            absent=[self._absent(each) for each in absent],
            alarms=self._alarms,
            dead_endpoints={
                each.url: each.status_error
                for each in given
                if not each.reading and not _is_among(each.url, absent_urls)
            },
            cluster_ids={each.url: each.cluster_id for each in given if each.cluster_id},
            own_certificates=own_certificates,
            unchecked=_merged([*self._unchecked, *self._gaps(subjects, absent)]),
        )

    def _name(self, subject: _Subject) -> str:
        """The member's name, with its ID if it is ambiguous: members on PostgreSQL often share the default name."""
        is_shared = subject.name and sum(each.name == subject.name for each in self._subjects.values()) > 1
        return f"{subject.name} ({subject.id:x})" if is_shared else _label(subject)

    def _absent(self, subject: _Subject) -> Absent:
        if subject.peer_urls and not subject.name:
            return Absent(subject.id, _label(subject), f"its peer URL is {subject.peer_urls[0]}", has_started=False)
        return Absent(
            subject.id, self._name(subject), "; ".join(dict.fromkeys(subject.errors)) or "it has no client URL"
        )

    def _is_only_hidden(self, subject: _Subject) -> bool:
        """Whether a member that cannot be reached from here, for example through a tunnel, is connected to the others."""
        visits = (each.visit for each in self._subjects.values() if each.visit is not None)
        links = [visit.peers[subject.id] for visit in visits if subject.id in visit.peers]
        return subject.has_refused or bool(self._not_described and subject.name and links and all(links))

    def _gaps(self, subjects: Sequence[_Subject], absent: Sequence[_Subject]) -> Iterable[tuple[str, str]]:
        visited = [each for each in subjects if each.readings and not each.is_described]
        if self._not_described:
            yield "most settings, listen addresses, CA certificates", self._not_described
        for each in visited if not self._not_described else ():
            yield (
                f"the clock and most settings of {_label(each)}",
                "; ".join(dict.fromkeys(each.errors)) or "it is not listed",
            )
        for each in visited:
            if each.visit is not None and each.visit.metrics_error:
                yield f"syncs, elections, history and clock of {_label(each)}", f"/metrics: {each.visit.metrics_error}"
        for each in subjects:
            if not each.readings and each not in absent:
                yield f"member {_label(each)}, which is connected to the others", "; ".join(each.errors)


def _entry(given: Sequence[Visit]) -> Visit:
    """The endpoint to ask about the cluster. One with a leader has the current members."""
    responding = [each for each in given if each.reading is not None]
    if not responding:
        reasons = "; ".join(f"{each.url}: {each.status_error}" for each in given)
        step = "check --endpoints and the TLS flags, and read the logs: a starting member waits for a leader"
        step = "" if all(is_directory(each.url) for each in given) else step
        raise Failed(escaped(f"no endpoint responds: {reasons}"), EXIT_BAD_CONNECTION, renew_or(step, reasons))
    return max(responding, key=lambda each: (not each.status_error, bool(each.reading and each.reading.has_leader)))


def _advertised_listeners(subject: _Subject, visited_url: str) -> list[Listener]:
    """List plaintext peer URLs, and client URLs with the scheme of `visited_url`: same TLS settings, so same access."""
    is_secure = visited_url.startswith("https:")
    clients = [Listener("client", each) for each in subject.client_urls if each.startswith("https:") == is_secure]
    return clients + [Listener("peer", each) for each in subject.peer_urls if re.fullmatch("(http|tcp)://[^@]*", each)]


def _merged(gaps: Iterable[tuple[str, str]]) -> list[str]:
    """One line for each reason."""
    by_reason: dict[str, dict[str, None]] = {}
    for what, reason in gaps:
        by_reason.setdefault(reason, {})[what] = None
    return [f"{', '.join(what)} ({reason})" for reason, what in by_reason.items()]


def _in_either(first: Mapping[str, Listing], second: Mapping[str, Listing]) -> dict[str, Listing]:
    """Merge two readings, so that a change of the members between them is no finding. A load balancer's URL is left out."""
    return {
        url: each._replace(listed=each.listed | second[url].listed)
        for url, each in first.items()
        if url in second and second[url].member_id == each.member_id
    }


def _last_reading(subject: _Subject) -> Reading:
    """Only the status reports a required observer that has failed, and it needs no admin permission."""
    last = subject.readings[-1]
    return replace(last, refusal=last.refusal or (subject.visit.refusal if subject.visit else ""))


def _label(subject: _Subject) -> str:
    return subject.name or (subject.visit.url if subject.visit else f"{subject.id:x}")


def _is_among(url: str, urls: Iterable[str]) -> bool:
    """Whether `url` is one of `urls`, ignoring the scheme, which an endpoint may lack."""
    return url.split("://")[-1] in {each.split("://")[-1] for each in urls}


async def _gather(work: Iterable[Callable[[], Awaitable[T]]]) -> list[T]:
    """Run all concurrently; the results are in the same order."""
    results: dict[int, T] = {}

    async def run(number: int, each: Callable[[], Awaitable[T]]) -> None:
        results[number] = await each()

    async with trio.open_nursery() as nursery:
        for number, each in enumerate(work):
            nursery.start_soon(run, number, each)
    return [results[number] for number in sorted(results)]

"""Histories as from a correct cluster, made from a seed: every checker must accept them.

Owns a plain loop over a heap of events: clients whose responses come late or never, one store (the model), leases that
expire, watches that break and are resumed. No kernel code runs here.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from heapq import heappop, heappush
from random import Random

from trimaran.api import errors
from trimaran.api.errors import ApiError
from trimaran_client.data.requests import Compare, Delete, Get, Put, Relation, Target, Txn, WatchFrom
from trimaran_client.data.values import Event, EventKind, KeyValue, LeaseGrant
from trimaran_testing.sim import model
from trimaran_testing.sim.history import History, Recorder
from trimaran_testing.sim.rpc import Compact, Grant, KeepAlive, Request, Result, Revoke, keys_of

S = 1_000_000
KEYS = (b"a", b"b", b"c", b"d")
EVERYTHING = (b"\0", b"\0")


@dataclass
class Lease:
    ttl_us: int
    deadline_us: int


@dataclass
class Watching:
    """An open watch: its number in the history, its request, and the next revision that it gets."""

    number: int
    client: int
    request: WatchFrom
    next: int
    sent: int = 0
    busy: bool = False


@dataclass
class Made:
    """Makes one history from the random numbers of `chance`; see `_request` for the kinds of requests."""

    chance: Random
    operations: int = 60
    clients: int = 4
    keys: tuple[bytes, ...] = KEYS
    unknown_share: float = 0.15
    leases: bool = True
    txns: bool = True
    recorder: Recorder = field(default_factory=Recorder)

    def __post_init__(self) -> None:
        self.now = 0
        self.states: list[dict[bytes, KeyValue]] = [{}, {}]  # by revision; a store begins with revision 1
        self.events: list[list[Event]] = [[], []]
        self.compacted = 0
        self.lessor: dict[int, Lease] = {}
        self.watching: dict[int, Watching] = {}
        self._heap: list[tuple[int, int, Callable[[], None]]] = []
        self._serial = 0
        self._left = self.operations

    @property
    def revision(self) -> int:
        return len(self.states) - 1

    def history(self) -> History:
        for client in range(self.clients):
            self._after(0, S // 100, lambda client=client: self._ask(client))  # type: ignore[misc]
        for client in range(self.clients, self.clients + 2):
            self._open_watch(client, WatchFrom(*EVERYTHING, prev_kv=client == self.clients))
        self._open_watch(self.clients + 2, WatchFrom(self.keys[0], deletes=False))
        self._run()
        for _ in range(2):  # leases expire, and watches report it
            self._at(self.now + 30 * S, lambda: None)
            self._run()
            self._flush()
        self.recorder.now_calm(self.now)
        self.recorder.now_quiet(self.now)
        self._at(self.now + 30 * S, lambda: None)
        self._run()
        for key in self.keys:
            self._do(0, Get(key))
        self._do(0, Get(*EVERYTHING))
        self._flush()
        return self.recorder.history()

    # The loop.

    def _at(self, at_us: int, what: Callable[[], None]) -> None:
        self._serial += 1
        heappush(self._heap, (at_us, self._serial, what))

    def _after(self, low_us: int, high_us: int, what: Callable[[], None]) -> None:
        self._at(self.now + self.chance.randint(low_us, high_us), what)

    def _run(self) -> None:
        while self._heap:
            self.now, _, what = heappop(self._heap)
            what()

    # Clients.

    def _ask(self, client: int) -> None:
        if self._left <= 0:
            return
        self._left -= 1
        request = self._request()
        operation = self.recorder.invoke(client, client % 3, request, self.now)
        again = self._again(client)
        if self.chance.random() < self.unknown_share:
            if self.chance.random() < 0.6:
                self._after(0, 3 * S, lambda: void(self._effect(request)))
            self._after(0, S, lambda: again(lambda: self.recorder.failed(operation, self.now, errors.Timeout())))
            return

        def effect() -> None:
            done = self._effect(request)
            self._after(0, S // 50, lambda: again(lambda: self._end(operation, done)))

        self._after(0, S // 50, effect)

    def _again(self, client: int) -> Callable[[Callable[[], None]], None]:
        def again(end: Callable[[], None]) -> None:
            end()
            self._after(0, S // 20, lambda: self._ask(client))

        return again

    def _do(self, client: int, request: Request) -> None:
        operation = self.recorder.invoke(client, 0, request, self.now)
        self._end(operation, self._effect(request))

    def _end(self, operation: int, done: tuple[int, Result] | ApiError) -> None:
        if isinstance(done, ApiError):
            self.recorder.failed(operation, self.now, done)
        else:
            self.recorder.ok(operation, self.now, *done)

    def _request(self) -> Request:
        chance, key, value = self.chance, self.chance.choice(self.keys), b"v%d" % self._left
        lease = chance.choice([*self.lessor, 0, 0]) if self.leases else 0
        kinds: list[Callable[[], Request]] = [
            lambda: Put(key, value, lease, prev_kv=chance.random() < 0.5),
            lambda: Put(key, value),
            lambda: Get(key),
            lambda: Get(key, serializable=True),
            lambda: Get(key, revision=max(1, self.revision - chance.randrange(5))),
            lambda: Delete(key, prev_kv=chance.random() < 0.5),
            lambda: Compact(max(1, self.revision - 5)),
        ]
        if self.txns:
            kinds += [lambda: self._txn(key, value), lambda: self._txn(key, value), lambda: Get(*EVERYTHING)]
        if self.leases:
            kinds += [
                lambda: Grant(chance.randint(1, 5), 0),
                lambda: KeepAlive(lease or 77),
                lambda: Revoke(lease or 77),
            ]
        return chance.choice(kinds)()

    def _txn(self, key: bytes, value: bytes) -> Txn:
        chance, other = self.chance, self.chance.choice(self.keys)
        kv = self.states[-1].get(key)
        operand: int | bytes
        match target := chance.choice(list(Target)):
            case Target.VALUE:
                operand = kv.value if kv else b"none"
            case Target.MOD:
                operand = kv.mod_revision if kv else 0
            case Target.CREATE:
                operand = kv.create_revision if kv else 0
            case Target.VERSION:
                operand = kv.version if kv else 0
            case Target.LEASE:
                operand = 0
        second: Get | Delete = Get(other) if other == key or chance.random() < 0.5 else Delete(other, prev_kv=True)
        compare = Compare(key, None, target, chance.choice(list(Relation)), operand)
        return Txn((compare,), (Put(key, value, prev_kv=True), second), (Get(key), Get(*EVERYTHING)))

    # The store.

    def _effect(self, request: Request) -> tuple[int, Result] | ApiError:
        match request:
            case Get(revision=revision, serializable=serializable):
                at = self.revision
                if serializable:
                    at = max(1, at - self.chance.randrange(4))
                if revision and revision < self.compacted:
                    return errors.Compacted()
                return at, model.execute(self.states[revision or at], request, at).result
            case Put(lease=lease) if lease and lease not in self.lessor:
                return errors.LeaseNotFound()
            case Compact(revision):
                if revision <= self.compacted:
                    return errors.Compacted()
                self.compacted = revision
            case Grant(ttl_s):
                number = 100 + self._serial
                self.lessor[number] = Lease(ttl_s * S, self.now + ttl_s * S)
                self._at(self.now + ttl_s * S, lambda: self._expire(number))
                return self.revision, LeaseGrant(number, ttl_s)
            case KeepAlive(number):
                lease_of = self.lessor.get(number)
                if lease_of is None:
                    return self.revision, LeaseGrant(number, 0)
                lease_of.deadline_us = self.now + lease_of.ttl_us
                return self.revision, LeaseGrant(number, lease_of.ttl_us // S)
            case Revoke(number):
                if self.lessor.pop(number, None) is None:
                    return errors.LeaseNotFound()
        answered = model.execute(self.states[-1], request, self.revision + 1)
        self._commit(answered.changes)
        return self.revision, answered.result

    def _commit(self, changes: model.Changes) -> None:
        if not changes:
            return
        before, revision = self.states[-1], self.revision + 1
        self.states.append(model.changed(before, changes))
        self.events.append([model.event(before, key, kv, revision) for key, kv in changes.items()])
        for watching in [*self.watching.values()]:
            self._deliver_later(watching)

    def _expire(self, number: int) -> None:
        lease = self.lessor.get(number)
        if lease is None:
            return
        if lease.deadline_us > self.now:
            self._at(lease.deadline_us, lambda: self._expire(number))
            return
        del self.lessor[number]
        self._commit(model.ended(self.states[-1], number))

    # Watches.

    def _open_watch(self, client: int, request: WatchFrom, resumes: int | None = None) -> None:
        number = self.recorder.watch(client, client % 3, request, self.now, resumes)
        self.recorder.created(number, self.now, self.revision)
        watching = Watching(number, client, request, request.start_revision or self.revision + 1)
        watching.sent = watching.next - 1
        if request.start_revision and request.start_revision < self.compacted:
            self.recorder.compacted(number, self.now, self.compacted)
            self._open_watch(client, resumed(request, self.compacted), number)
            return
        self.watching[number] = watching
        self._deliver_later(watching)

    def _deliver_later(self, watching: Watching) -> None:
        if not watching.busy:
            watching.busy = True
            self._after(0, S // 5, lambda: self._deliver(watching))

    def _deliver(self, watching: Watching) -> None:
        watching.busy = False
        if watching.number not in self.watching:
            return
        if self.chance.random() < 0.1:
            del self.watching[watching.number]
            self.recorder.closed(watching.number, self.now, "broken")
            self._open_watch(watching.client, resumed(watching.request, watching.next), watching.number)
            return
        upto = self.revision if self.chance.random() < 0.7 else min(self.revision, watching.next)
        self._send(watching, upto)
        if watching.next <= self.revision:
            self._deliver_later(watching)
        elif self.chance.random() < 0.3 and watching.sent < self.revision:
            watching.sent = self.revision
            self.recorder.progress(watching.number, self.now, self.revision)

    def _send(self, watching: Watching, upto: int) -> None:
        found = [
            event
            for revision in range(watching.next, upto + 1)
            for event in self.events[revision]
            if wanted(watching.request, event)
        ]
        watching.next = max(watching.next, upto + 1)
        if not watching.request.prev_kv:
            found = [replace(event, prev_kv=None) for event in found]
        if found:
            self.recorder.events(watching.number, self.now, self.revision, found)

    def _flush(self) -> None:
        for watching in [*self.watching.values()]:
            self._send(watching, self.revision)


def void(_: object) -> None:
    """Ignore a response that never reaches the client."""


def resumed(request: WatchFrom, start_revision: int) -> WatchFrom:
    return replace(request, start_revision=start_revision)


def wanted(request: WatchFrom, event: Event) -> bool:
    return event.kv.key in keys_of(request) and (request.deletes if event.kind is EventKind.DELETE else request.puts)


def made(seed: int, **settings: object) -> History:
    return Made(Random(seed), **settings).history()  # type: ignore[arg-type]

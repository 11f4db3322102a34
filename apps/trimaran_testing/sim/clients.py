"""The clients of a run: their requests, and the record of the responses.

A role is a generator that yields requests and receives the responses. `Client` sends them to a member, one at a time,
and uses another member if its own does not respond, as client libraries do. Requests that certainly had no effect are
repeated at another member. If the result is unknown, the client continues with its next request. All values are unique,
so that a checker can tell which write a read returns.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from dataclasses import replace
from itertools import count
from random import Random
from typing import TYPE_CHECKING, Any, Final

from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.api.errors import ApiError
from trimaran_client.data import wire
from trimaran_client.data.requests import Delete, Get, Key, Put, Txn, WatchFrom
from trimaran_client.data.values import LeaseGrant, RangePage
from trimaran_client.remote.failures import NotSent
from trimaran_testing.sim import rpc
from trimaran_testing.sim.access import APP, ROOT, SIGNED_OUT
from trimaran_testing.sim.call import SimCall
from trimaran_testing.sim.loop import SECOND_US
from trimaran_testing.sim.rpc import Grant, KeepAlive, Request, Result, Revoke, TimeToLive
from trimaran_testing.sim.violation import Violation

if TYPE_CHECKING:
    from trimaran_testing.sim.host import Host
    from trimaran_testing.sim.plan_types import PlannedClient
    from trimaran_testing.sim.world import World

#: A request that starts this long after the last fault has ended must be answered.
GRACE_US = 10 * SECOND_US
NOT_LISTENING: Final = "connection refused"
#: The wait between two attempts of the same request at two members.
_RETRY_US = (5_000, 200_000)
#: The share of reads, and of other requests, that their client cancels, and how soon.
_CANCELLED_READS, _CANCELLED_OTHERS = 0.05, 0.01
_CANCEL_US = (100, 30_000)

_KEYS: Final = tuple(b"k%d" % n for n in range(8))
_COUNTERS: Final = (b"n0", b"n1")

#: Yields a request, or a pause in microseconds. Receives the result, or None after a pause or an error.
Script = Generator[Request | int, Result, None]


class SimulatedClient:
    """A client that makes one request after another. `revision` is that of the last response."""

    def __init__(self, world: World, wanted: PlannedClient) -> None:
        self.world = world
        self.number = wanted.number
        self.random = Random(f"client {world.plan.seed} {wanted.number}")
        self.revision = 0
        self._think_us = wanted.think_us
        self._prefers_lagging = wanted.role == "history"
        self._serial = 0
        self._home: Host | None = None
        self._operation = -1
        self._open = False
        self._asked_us = 0
        self._call: SimCall | None = None
        self.script: Script = _ROLES[wanted.role](self)

    def start(self) -> None:
        self._next(None)

    def value(self) -> bytes:
        """A value that was never written before."""
        self._serial += 1
        return b"%d.%d" % (self.number, self._serial)

    def rest_us(self) -> int:
        return int(self.random.random() * 2 * self._think_us)

    def _next(self, result: Result) -> None:
        if self.world.draining:
            return
        wanted = self.script.send(result)
        if isinstance(wanted, int):
            self.world.loop.after(wanted, self._next, None)
        else:
            self._ask(wanted)

    def _ask(self, request: Request) -> None:
        world = self.world
        host = self._home
        if self._prefers_lagging and self.random.random() < 0.3:
            host = self._home = world.host_behind()
        if host is None or host.gone:
            host = self._home = world.any_host(self.random)
        self._operation = operation = world.recorder.invoke(self.number, host.slot, request, world.loop.now_us)
        self._open = True
        self._asked_us = world.loop.now_us
        call = self._call = SimCall(
            host,
            rpc.path(request),
            lambda message: self._answered(operation, request, message),
            lambda error: self._ended(operation, error),
            APP,
        )
        begin = call.open if isinstance(request, KeepAlive) else call.start
        delay_us = world.network.delay_us()
        world.loop.after(delay_us, self._arrive, host, operation, request, begin)
        world.loop.after(world.weather.client_timeout_us, self._give_up, operation)
        if self.random.random() < (_CANCELLED_READS if isinstance(request, Get) else _CANCELLED_OTHERS):
            world.loop.after(self.random.randint(*_CANCEL_US), self._cancel, operation, errors.ContextCanceled())

    def _arrive(self, host: Host, operation: int, request: Request, begin: Callable[[bytes], None]) -> None:
        if host.serving:
            if isinstance(request, KeepAlive) and self._is_open(operation):
                self.world.stalls.renewal_arrived(host, request.id)
            begin(rpc.encode(request))
            return
        if self._is_open(operation):
            self._open = False
            self.world.recorder.failed(operation, self.world.loop.now_us, NotSent(host.name, NOT_LISTENING))
            self._home = None
            self.world.loop.after(self.random.randint(*_RETRY_US), self._again, request)

    def _again(self, request: Request) -> None:
        if not self.world.draining:
            self._ask(request)

    def _is_open(self, operation: int) -> bool:
        return self._open and operation == self._operation

    def _answered(self, operation: int, request: Request, message: bytes) -> None:
        if not self._is_open(operation):
            return
        response = rpc.decode(request, message)
        self._open = False
        if isinstance(request, KeepAlive) and self._call is not None:
            self._call.abandon()
        world = self.world
        self.revision = response.revision
        if isinstance(request, Grant | KeepAlive) and isinstance(response.result, LeaseGrant):
            world.stalls.lease_confirmed(request.id, response.result.ttl_s, self._asked_us)
        world.recorder.ok(operation, world.loop.now_us, response.revision, response.result)
        if world.tracing:
            world.trace("answers", None, f"client {self.number}: {rpc.brief(request)} -> {rpc.brief(response)}")
        self._resume(response.result)

    def _ended(self, operation: int, error: ApiError) -> None:
        if not self._is_open(operation):
            return
        self._open = False
        world = self.world
        world.recorder.failed(operation, world.loop.now_us, error)
        if isinstance(error, errors.Timeout):
            self._timed_out(operation)
        if not error.retry_safe or isinstance(error, errors.NotSupportedForLearner):
            self._home = None
        world.trace("fails", None, f"client {self.number}: {error!r}")
        self._resume(None)

    def _give_up(self, operation: int) -> None:
        if self._is_open(operation):
            self._timed_out(operation)
            self._cancel(operation, errors.ContextDeadlineExceeded())
            self._home = None

    def _cancel(self, operation: int, error: ApiError) -> None:
        if not self._is_open(operation):
            return
        self._open = False
        self.world.recorder.failed(operation, self.world.loop.now_us, error)
        if self._call is not None:
            self._call.abandon()
        self._resume(None)

    def _timed_out(self, operation: int) -> None:
        world = self.world
        if world.calm_since_us is not None and self._asked_us > world.calm_since_us + GRACE_US:
            waited_s = (world.loop.now_us - self._asked_us) / SECOND_US
            raise Violation(
                "liveness", f"operation {operation} got no response from {self._home} in {waited_s:g} s without faults"
            )

    def _resume(self, result: Result) -> None:
        self.world.loop.after(self.rest_us(), self._next, result)


# The requests of each role.


def _keys(client: SimulatedClient) -> Script:
    """Single keys, and sometimes all of them."""
    random = client.random
    mine = [random.choice(_KEYS) for _ in range(3)]
    while True:
        key = random.choice(mine if random.random() < 0.6 else _KEYS)
        match random.randrange(20):
            case 0 | 1 | 2 | 3 | 4 | 5 | 6 | 7:
                yield Put(key, client.value(), prev_kv=random.random() < 0.3)
            case 8 | 9 | 10 | 11 | 12 | 13:
                yield Get(key)
            case 14:
                yield Get(key, serializable=True)
            case 15 | 16:
                yield Delete(key, prev_kv=random.random() < 0.5)
            case 17:
                yield Get(b"k", b"l")
            case 18:
                yield Delete(b"k%d" % random.randrange(4), b"k6", prev_kv=True)
            case _:
                found = yield Get(key)
                if isinstance(found, RangePage) and found.kvs:
                    yield Get(key, revision=found.kvs[0].mod_revision)


def _history(client: SimulatedClient) -> Script:
    """Pages through the keys at an older revision, often from the member's own state."""
    random = client.random
    while True:
        serializable = random.random() < 0.7
        yield Get(random.choice(_KEYS), serializable=serializable)
        revision = max(1, client.revision - random.choice((0, 3, 20, 100)))
        key, limit = b"k", random.choice((1, 3, 0))
        while True:
            page = yield Get(key, b"l", limit=limit, revision=revision, serializable=serializable)
            if not isinstance(page, RangePage) or not page.more:
                break
            key = page.kvs[-1].key + b"\0"


def _transactions(client: SimulatedClient) -> Script:
    """Counters that must not lose an increment, swaps that must be atomic, keys that are created once."""
    random = client.random
    while True:
        match random.randrange(4):
            case 0:
                counter = random.choice(_COUNTERS)
                found = yield Get(counter)
                if isinstance(found, RangePage):
                    kv = found.kvs[0] if found.kvs else None
                    number = int(kv.value) if kv else 0
                    unchanged = Key(counter).mod_revision == (kv.mod_revision if kv else 0)
                    yield Txn((unchanged,), (Put(counter, b"%d" % (number + 1)),), (Get(counter),))
            case 1:
                one, other = random.sample(_KEYS, 2)
                value = client.value()
                yield Txn((), (Put(one, value, prev_kv=True), Get(other), Put(other, value)))
            case 2:
                key = random.choice(_KEYS)
                yield Txn((Key(key).create_revision == 0,), (Put(key, client.value()),), (Get(key),))
            case _:
                one, other = random.sample(_KEYS, 2)
                yield Txn((Key(one).version > 1,), (Delete(one), Get(other)), (Get(one),))


def _leases(client: SimulatedClient) -> Script:
    """A lease, keys with it, renewals for some time, and then a revocation or nothing."""
    random = client.random
    for n in range(1, 1_000_000):
        # The client chooses the ID, so it knows the lease even if the response is lost.
        granted = yield Grant(random.randint(2, 6), client.number * 1_000_000 + n + 1)
        if not isinstance(granted, LeaseGrant):
            yield client.rest_us()
            continue
        lease, keys = granted.id, [b"l%d.%d.%d" % (client.number, n, m) for m in range(random.randint(1, 2))]
        for key in keys:
            yield Put(key, client.value(), lease)
        for _ in range(random.randint(0, 5)):
            yield granted.ttl_s * SECOND_US // random.choice((3, 3, 2))
            renewed = yield KeepAlive(lease)
            if isinstance(renewed, LeaseGrant) and renewed.ttl_s <= 0:
                break
            yield Get(random.choice(keys))
        if random.random() < 0.4:
            yield Revoke(lease)
        else:
            yield TimeToLive(lease)
            yield random.randint(1, granted.ttl_s + 3) * SECOND_US
        for key in keys:
            yield Get(key)


def _holder(client: SimulatedClient) -> Script:
    """Abandons one lease and keeps another alive, as the holder of a lock does. Renewals need no writes."""
    leases = count(client.number * 1_000_000 + 2)
    yield from _leased_key(client, next(leases), client.random.randint(5, 9))
    while True:
        lease, ttl_s = next(leases), client.random.choice((5, 8))
        held = yield from _leased_key(client, lease, ttl_s)
        while held:
            renewed = yield KeepAlive(lease)
            held = not isinstance(renewed, LeaseGrant) or renewed.ttl_s > 0
            if renewed is not None:
                yield ttl_s * SECOND_US // 4


def _last_minute(client: SimulatedClient) -> Script:
    """Renews a lease just before its end, whether or not the last renewal had a response."""
    loop = client.world.loop
    for lease in count(client.number * 1_000_000 + 2):
        ttl_s, asked_us = client.random.choice((2, 3)), loop.now_us
        result = yield Grant(ttl_s, lease)
        held = result is not None
        while held:
            yield max(0, asked_us + ttl_s * SECOND_US * client.random.randint(80, 91) // 100 - loop.now_us)
            asked_us = loop.now_us
            result = yield KeepAlive(lease)
            held = not isinstance(result, LeaseGrant) or result.ttl_s > 0
        yield SECOND_US // 10


def _leased_key(client: SimulatedClient, lease: int, ttl_s: int) -> Generator[Request | int, Result, bool]:
    """Returns whether the lease was granted."""
    granted = yield Grant(ttl_s, lease)
    if granted is not None:
        yield Put(b"l%d" % lease, client.value(), lease)
    return granted is not None


def _no_requests(_client: SimulatedClient) -> Script:
    """For clients that only watch."""
    while True:
        yield 1_000 * SECOND_US


_ROLES: Final = {
    "keys": _keys,
    "history": _history,
    "transactions": _transactions,
    "leases": _leases,
    "holder": _holder,
    "last minute": _last_minute,
    "watches": _no_requests,
}


class WatchingClient:
    """A client with one open watch at a time. Each watch continues where the last one ended, at any member."""

    def __init__(self, world: World, number: int) -> None:
        self.world = world
        self.number = number
        self.random = Random(f"watching {world.plan.seed} {number}")
        self._watch = -1
        self._begun: int | None = None
        self._next_revision = 0
        self._call: SimCall | None = None
        self._request = WatchFrom(b"")

    def start(self) -> None:
        random = self.random
        single = random.random() < 0.4
        self._request = WatchFrom(
            random.choice(_KEYS) if single else random.choice((b"k", b"l", b"\0")),
            None if single else b"\0",
            prev_kv=random.random() < 0.5,
            puts=random.random() >= 0.1,
            deletes=random.random() >= 0.1,
        )
        self._begun = None
        self._next_revision = 0
        self._ask()

    def start_at(self, revision: int, host: Host | None = None) -> None:
        """Watch everything from this revision on."""
        self._request = WatchFrom(b"\0", b"\0", prev_kv=self.random.random() < 0.7)
        self._next_revision = revision
        self._ask(host)

    def _ask(self, host: Host | None = None) -> None:
        world, random = self.world, self.random
        host = host or (world.host_behind() if random.random() < 0.2 else world.any_host(random))
        now_us = world.loop.now_us
        request = replace(self._request, start_revision=self._next_revision)
        watch = self._watch = world.recorder.watch(self.number, host.slot, request, now_us, resumes=self._begun)
        self._begun = watch
        call = self._call = SimCall(
            host,
            "/etcdserverpb.Watch/Watch",
            lambda message: self._heard(watch, message),
            lambda error: self._ended(watch, error.text),
            APP,
        )
        world.loop.after(world.network.delay_us(), self._arrive, host, watch, call, request)
        world.loop.after(random.randint(2, 25) * SECOND_US, self._leave, watch)

    def _arrive(self, host: Host, watch: int, call: SimCall, request: WatchFrom) -> None:
        if host.serving:
            create = wire.watch_request(replace(request, progress_notify=self.random.random() < 0.5))
            create.create_request.fragment = True
            call.open(create.SerializeToString())
        else:
            self._ended(watch, "connection refused")

    def _heard(self, watch: int, message: bytes) -> None:
        if watch != self._watch:
            return
        world = self.world
        recorder, now_us = world.recorder, world.loop.now_us
        response: Any = pb.WatchResponse.FromString(message)
        revision = response.header.revision
        if response.created and not response.canceled:
            recorder.created(watch, now_us, revision)
            if not self._next_revision:
                self._next_revision = revision + 1
            if self.random.random() < 0.2:
                world.loop.after(self.random.randint(1, 4_000_000), self._ask_progress, watch)
        elif response.canceled:
            if response.compact_revision:
                recorder.compacted(watch, now_us, response.compact_revision)
                self._next_revision = max(self._next_revision, response.compact_revision)
            elif self._call is not None:  # a watch reports a denial in its response
                self._call.abandon()
                world.access.refused(world.any_host(self.random), APP, errors.PermissionDenied())
            self._ended(watch, response.cancel_reason)
        elif response.events:
            recorder.events(watch, now_us, revision, wire.watch_batch(response).events, fragment=response.fragment)
            self._next_revision = response.events[-1].kv.mod_revision + 1
        else:
            recorder.progress(watch, now_us, revision)
            self._next_revision = max(self._next_revision, revision + 1)

    def _ask_progress(self, watch: int) -> None:
        if watch == self._watch and self._call is not None:
            self._call.say(pb.WatchRequest(progress_request=pb.WatchProgressRequest()).SerializeToString())

    def _leave(self, watch: int) -> None:
        """The client changes the member itself: it continues there, or starts again, also at an older revision."""
        if watch != self._watch or self.world.draining:
            return
        if self._call is not None:
            self._call.abandon()
        if self.random.random() < 0.3:
            self._begun = None
            self._next_revision = max(0, self._next_revision - self.random.randrange(40))
        self._ended(watch, "left")

    def _ended(self, watch: int, reason: str) -> None:
        if watch == self._watch:
            self._watch = -1
            self.world.recorder.closed(watch, self.world.loop.now_us, reason)
            self.world.loop.after(self.random.randint(*_RETRY_US), self._ask)


class Administrator:
    """Makes one request and ignores the response. The request is recorded if it is an operation."""

    def __init__(self, world: World, number: int) -> None:
        self._world = world
        self._number = number

    def record(self, host: Host, request: Request, user: str = ROOT) -> None:
        world = self._world
        operation = world.recorder.invoke(self._number, host.slot, request, world.loop.now_us)
        ended = False

        def answered(message: bytes) -> None:
            nonlocal ended
            ended = True
            response = rpc.decode(request, message)
            world.recorder.ok(operation, world.loop.now_us, response.revision, response.result)

        def failed(error: ApiError) -> None:
            if not ended:
                world.recorder.failed(operation, world.loop.now_us, error)

        SimCall(host, rpc.path(request), answered, failed, user).send_request(rpc.encode(request))

    def ask(self, host: Host, path: str, request: Any, attempts: int = 3) -> None:
        """Repeats the request if it had to sign in first. Sometimes cancels it."""
        world = self._world

        def ended(error: ApiError) -> None:
            world.trace(f"ends {path}:", host, error.text)
            if attempts > 1 and isinstance(error, SIGNED_OUT):
                world.loop.after(SECOND_US // 4, self.ask, host, path, request, attempts - 1)

        call = SimCall(host, path, lambda _message: None, ended, ROOT)
        call.send_request(request.SerializeToString())
        if world.random.random() < 0.2:
            world.loop.after(world.random.randint(*_CANCEL_US), call.abandon)


def read_during_install(world: World, host: Host, number: int) -> None:
    """The host has received a snapshot: read and watch the history that it has now, at moments soon after."""
    store, random = host.member.store, world.random
    oldest = max(1, store.compact_revision)
    within_us = 3 * (world.weather.disk_us[1] + host.slowness_us("state") + host.slowness_us("log"))
    for _ in range(3):
        read = Get(b"k", b"l", revision=random.randint(oldest, store.revision), serializable=True)
        world.loop.after(random.randrange(within_us), Administrator(world, number).record, host, read, APP)
    world.loop.after(random.randrange(within_us), WatchingClient(world, number).start_at, oldest, host)

"""A load on a cluster under faults: record what clients and watchers see, and check it once the cluster is healthy.

Owns the load: clients that put, read, delete and swap a few keys through any member, and one watcher for each member.
Everything is recorded, and checked with the simulator's checkers (trimaran_testing.sim). The final contents and the
hashes of all members are compared, too.
Nothing else may write while a load runs.
"""

from __future__ import annotations

import faulthandler
import itertools
import sys
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass, field
from random import Random
from typing import Any, TypeVar

import grpc

from tests.system.cluster.client import Client, failure
from tests.system.cluster.harness import Cluster, wait_for
from trimaran.api import messages as pb
from trimaran_client.data import wire
from trimaran_client.data.requests import Delete, Get, Key, Put, Txn, WatchFrom
from trimaran_client.data.values import RangePage, TxnResult
from trimaran_testing.sim.checks import check_history
from trimaran_testing.sim.history import CallOutcome, History, Recorder
from trimaran_testing.sim.rpc import Compact, Request, Result

T = TypeVar("T")

CLIENTS = 6
KEYS = 4
#: Pause after an error before the same client tries again: a stopped member refuses thousands of requests a second.
PAUSE_S = 0.02
#: The longest pause of a client between operations: the members and the network need the processor, too.
THINK_S = 0.01
#: How often the load compacts the revisions that every watcher has seen.
COMPACT_S = 0.5
#: Shorter than in other tests: a client of a member that is cut off should soon try another one.
CALL_S = 1.0
#: Numbers in the record for callers that are not clients.
_COMPACTOR, _LAST_LOOK, _WATCHERS = 100, 200, 300


class Asking:
    """A client: a thread that asks members at random, one operation at a time."""

    def __init__(self, number: int, load: Load, chance: Random) -> None:
        self._number = number
        self._load = load
        self._chance = chance
        self._serial = itertools.count()
        #: The values that this client expects, so that about half of its swaps succeed.
        self._believed: dict[bytes, bytes | None] = {}

    def run(self) -> None:
        load, chance, clients = self._load, self._chance, dict[str, Client]()
        while not load.stopping.is_set():
            member = chance.choice(load.targets)
            if member not in clients:
                clients[member] = load.cluster.connect(member)
            key = b"%s/%d" % (load.prefix, chance.randrange(KEYS))
            value = b"%d-%d" % (self._number, next(self._serial))
            if load.ask(self._number, member, clients[member], self._request(key, value), self._learn):
                load.stopping.wait(chance.uniform(0, THINK_S))
            else:
                load.stopping.wait(PAUSE_S)
        for client in clients.values():
            client.close()

    def _request(self, key: bytes, value: bytes) -> Request:
        expected = self._believed.get(key)
        unchanged = Key(key).version == 0 if expected is None else Key(key).value == expected
        swap = Txn((unchanged,), (Put(key, value),), (Get(key),))
        requests = Get(key), Get(key, serializable=True), Put(key, value), Delete(key), swap
        return self._chance.choices(requests, weights=(3, 1, 3, 1, 3))[0]

    def _learn(self, request: Request, result: Result) -> None:
        if isinstance(request, Txn) and isinstance(result, TxnResult):
            request, result = (request.success if result.succeeded else request.failure)[0], result.results[0]
        if isinstance(request, Get) and isinstance(result, RangePage):
            if not request.serializable:
                self._believed[request.key] = result.kvs[0].value if result.kvs else None
        elif isinstance(request, Put | Delete):
            self._believed[request.key] = request.value if isinstance(request, Put) else None


#: How long a cancelled watch may take to end.
_CANCEL_S = 20.0


class Watcher:
    """Watches the load's keys through one member. When the stream ends, it watches again from the next revision."""

    def __init__(
        self, load: Load, name: str, start_revision: int, *, needs_leader: bool, may_lag: bool = False
    ) -> None:
        """`may_lag`: compactions do not wait for this watcher."""
        self._may_lag = may_lag
        self.problem: BaseException | None = None
        #: The next revision that the watcher must see: it has seen all earlier ones.
        self.next = start_revision
        self._load = load
        self._member = _number(name)
        self._needs_leader = needs_leader
        self._client = load.cluster.connect(name, retries=False)
        self._stopping = threading.Event()
        self._stream: Any = None
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def stop(self) -> None:
        self._stopping.set()
        if self._stream is not None:
            self._stream.cancel()
        self._thread.join(_CANCEL_S)
        if self._thread.is_alive():
            faulthandler.dump_traceback(sys.__stderr__)
            raise AssertionError(f"the cancelled watch on member {self._member} has not ended")
        self._client.close()

    def _run(self) -> None:
        load, watch = self._load, None
        while not self._stopping.is_set():
            request = WatchFrom(load.prefix + b"/", load.prefix + b"0", self.next, prev_kv=True)
            client = _WATCHERS + self._member
            watch = load.note(load.recorder.watch, client, self._member, request, resumes=watch)
            ended = threading.Event()  # releases the thread that grpcio uses for the requests
            try:
                self._listen(watch, request, ended)
                reason = "canceled"
            except grpc.RpcError as error:
                reason = failure(error).text
            except BaseException as error:
                self.problem = error
                raise
            finally:
                ended.set()
            load.note(load.recorder.closed, watch, reason=reason)
            self._stopping.wait(PAUSE_S)

    def _listen(self, watch: int, request: WatchFrom, ended: threading.Event) -> None:
        load = self._load
        requests = open_requests([wire.watch_request(request)], ended)
        self._stream = self._client.stream("Watch/Watch", requests, pb.WatchResponse, needs_leader=self._needs_leader)
        if self._stopping.is_set():  # `stop` has not seen this stream
            self._stream.cancel()
        for answer in self._stream:
            if answer.compact_revision:
                assert self._may_lag, f"compacted at {answer.compact_revision}, wanted from {self.next}"
                load.note(load.recorder.compacted, watch, compact_revision=answer.compact_revision)
                self.next = answer.compact_revision
            batch = wire.watch_batch(answer)
            if answer.created:
                load.note(load.recorder.created, watch, revision=batch.revision)
            if batch.events:
                with load.lock:  # so that `_level` sees both changes or none
                    load.note(load.recorder.events, watch, revision=batch.revision, events=batch.events)
                    self.next = batch.events[-1].revision + 1
            if answer.canceled:
                return


def open_requests(requests: Iterable[Any], until: threading.Event) -> Iterator[Any]:
    """A request stream that stays open: grpc ends the call when the requests end."""
    yield from requests
    until.wait()


def _number(name: str) -> int:
    """The member's number in the record."""
    return int(name.removeprefix("m"))


@dataclass
class Load:
    """Clients and watchers of one cluster, until the end of the block. Call `judge` afterwards."""

    cluster: Cluster
    prefix: bytes
    chance: Random
    clients: int = CLIENTS
    #: Members that clients send requests to; the list may change while they run.
    targets: list[str] = field(default_factory=list)
    stopping: threading.Event = field(default_factory=threading.Event)
    lock: threading.RLock = field(default_factory=threading.RLock)
    #: Number of operations that got a response.
    answered: int = 0
    compacts: bool = True

    def __post_init__(self) -> None:
        self.targets = self.targets or self.cluster.names
        first = self.cluster.client(self.targets[0])
        # A channel that tried to connect while the member was starting may need a moment to try again.
        answer = wait_for("a first answer", lambda: first.range(self.prefix))
        self.base_revision = int(answer.header.revision)
        self.recorder = Recorder(self.base_revision)
        asking = [Asking(number, self, Random(self.chance.getrandbits(32))) for number in range(self.clients)]
        self._threads = [threading.Thread(target=each.run) for each in asking]
        self._threads.append(threading.Thread(target=self._compact))
        self.watchers: dict[str, Watcher] = {}

    def __enter__(self) -> Load:
        for number, name in enumerate(self.targets):
            self.watch(name, self.base_revision + 1, needs_leader=number % 2 == 0)
        for thread in self._threads:
            thread.start()
        self.progress(20)
        return self

    def __exit__(self, *_: object) -> None:
        self.stop_clients()
        with ExitStack() as stack:
            for watcher in self.watchers.values():
                stack.callback(watcher.stop)

    # The record.

    def note(self, event: Callable[..., T], *arguments: Any, **named: Any) -> T:
        """Add an event to the record with the current time, from any thread."""
        with self.lock:
            return event(*arguments, at_us=time.monotonic_ns() // 1_000, **named)

    def ask(
        self,
        number: int,
        name: str,
        client: Client,
        request: Request,
        learn: Callable[[Request, Result], None] = lambda _request, _result: None,
    ) -> bool:
        """Carry out one operation and record it. `learn` is called with the response. Returns whether there was one."""
        operation = self.note(self.recorder.invoke, number, _number(name), request)
        try:
            answer = client.ask(request, CALL_S)
        except grpc.RpcError as error:
            self.note(self.recorder.failed, operation, error=failure(error))
            return False
        with self.lock:
            self.note(self.recorder.ok, operation, revision=answer.revision, result=answer.result)
            self.answered += 1
        learn(request, answer.result)
        return True

    def summary(self) -> str:
        """A summary for people: how much was done, and how often each error came."""
        with self.lock:
            operations = self.recorder.history().operations
        errors = Counter(each.error for each in operations if each.error)
        compactions = sum(isinstance(each.request, Compact) for each in operations)
        return f"{len(operations)} operations, {compactions} compactions, errors {dict(errors)}"

    # The load.

    def watch(self, name: str, start_revision: int, *, needs_leader: bool = False) -> None:
        self.watchers[name] = Watcher(self, name, start_revision, needs_leader=needs_leader)

    def _compact(self) -> None:
        """Compact now and then, up to what the slowest watcher has seen, so that it can resume without a gap."""
        chance = Random(self.chance.getrandbits(32))
        while not self.stopping.wait(COMPACT_S * chance.uniform(0.5, 1.5)):
            seen = min((watcher.next for watcher in list(self.watchers.values())), default=0) - 1
            if self.compacts and seen > self.base_revision:
                name = chance.choice(self.targets)
                with self.cluster.connect(name) as client:
                    self.ask(_COMPACTOR, name, client, Compact(seen))

    def come(self, name: str) -> None:
        """Use this new member, too. Its watcher starts where the slowest one is: earlier revisions may be compacted."""
        self.watch(name, min(watcher.next for watcher in self.watchers.values()))
        self.targets = [*self.targets, name]

    def leave(self, name: str) -> None:
        """Stop using this member, which leaves for good. Its watcher does not have to see the remaining events."""
        self.targets = [target for target in self.targets if target != name]
        self.watchers.pop(name).stop()

    def go_on(self, seconds: float) -> None:
        """Let the load run for this long during the fault: the length of a fault is part of the test."""
        self.stopping.wait(seconds)

    def stop_clients(self) -> None:
        self.stopping.set()
        for thread in self._threads:
            thread.join()

    def progress(self, operations: int, within_s: float = 30.0) -> None:
        """Wait until this many more operations have got a response: the load must make progress."""
        until = self.answered + operations
        wait_for(f"{operations} more answers ({self.summary()})", lambda: self.answered >= until, within_s)

    # Checks of the record.

    def judge(self) -> None:
        """Check the record. Every member must be up and healthy, and the clients stopped. Raises AssertionError."""
        self.stop_clients()
        self.note(self.recorder.now_quiet)
        last = self._revision()
        self.cluster.wait_applied(last)
        everything = Get(self.prefix + b"/", self.prefix + b"0", revision=last, serializable=True)
        for name in self.cluster.names:
            assert self.ask(_LAST_LOOK, name, self.cluster.client(name), everything), f"{name} does not answer"
        history = wait_for("every watcher has seen every revision", self._level)
        verdict = check_history(history)
        assert not verdict.violations, "\n".join(map(str, verdict.violations[:5]))
        assert not verdict.gave_up, verdict.gave_up
        check_members_forward(history)
        check_hashes(self.cluster, last)

    def _revision(self) -> int:
        return int(self.cluster.client(self.targets[0]).range(self.prefix).header.revision)

    def _level(self) -> History | None:
        """The record, once all watchers are at the store's revision, else None. A late write may still be applied."""
        revision = self._revision()
        with self.lock:
            for name, watcher in self.watchers.items():
                assert watcher.problem is None, f"the watcher on {name}: {watcher.problem!r}"
            level = all(watcher.next == revision + 1 for watcher in self.watchers.values())
            return self.recorder.history() if level else None


def check_members_forward(history: History) -> None:
    """A serializable read may be stale, but for one client a member's revision never goes back."""
    newest: dict[tuple[int, int], int] = defaultdict(int)
    for operation in history.operations:
        if operation.outcome is CallOutcome.OK:
            place = operation.member, operation.client
            assert operation.revision >= newest[place], f"went back from revision {newest[place]}:\n{operation}"
            newest[place] = operation.revision


def check_hashes(cluster: Cluster, revision: int, names: Iterable[str] | None = None) -> None:
    """Hashes up to `revision` are equal. A compaction changes them, so they are compared at one compaction revision."""

    def compacted_alike() -> dict[str, tuple[int, int]] | None:
        found = {name: cluster.client(name).hash_kv(revision) for name in names or cluster.names}
        return found if len({compacted for compacted, _ in found.values()}) == 1 else None

    hashes = wait_for("one compaction revision on all members", compacted_alike)
    assert len(set(hashes.values())) == 1, f"hashes of revision {revision} differ: {hashes}"


def eventually(what: str, ask: Callable[[], Any], within_s: float = 30.0) -> Any:
    """Retry a call until it is answered, as a client does; returns the answer."""
    return wait_for(what, lambda: (ask(),), within_s)[0]

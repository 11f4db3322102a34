"""A shared log in memory, for all members of a run, and the connections of each to it.

`MemoryLog` fulfils the contract of hooks/order.py, with a clock that is passed in. `LogCalls` puts time and faults
between: a call that is lost on the way has no effect, or a late one; the response of another one is lost. `LogServer`
has the faults of the log itself.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from hashlib import sha256
from typing import Any, Final

from trimaran.hooks.order import AwayError, Batch, ChainedPosition, Position, TrimmedError, View
from trimaran.runtime.base.worker import result_of
from trimaran_server.shared_log.progress import differs
from trimaran_server.shared_log.snapshot import LoadedSnapshot
from trimaran_testing.sim.loop import SECOND_US, between
from trimaran_testing.sim.system import EPOCH_S, SimulatedJobs

#: Members that were seen within this time are alive, in seconds.
_ALIVE_S: Final = 3.0
#: Batches in one response; few, so that members often need several.
_BATCHES_MAX: Final = 20
#: The time until a broken connection is noticed: it is reset, or silent.
_BROKEN_US: Final = (500, 2_500_000)
#: How many packets are lost and sent again while there are faults, and the time that this takes.
_RESENT: Final = 0.03
_RESENT_US: Final = (30_000, 250_000)
#: How much later than its failure a call may take effect.
_LATE_US: Final = (1_000, 5_000_000)


class MemoryLog:
    """Implements trimaran.hooks.order.SharedLog. `now` returns seconds. The chain is optional, as in the contract."""

    def __init__(self, cluster_id: int, now: Callable[[], float], *, chained: bool = True) -> None:
        self.chained = chained
        self.cluster_id = cluster_id
        self._now = now
        self._batches: list[Batch] = []
        self._term = self._leader = self._trimmed = 0
        self._seen: dict[int, float] = {}
        self._messages: dict[int, list[bytes]] = {}
        self._snapshot: tuple[Position, list[bytes]] | None = None

    @property
    def last(self) -> int:
        return self._batches[-1].last if self._batches else 0

    def append(self, after: int, mark: int, count: int, data: bytes) -> View:
        if not any(batch.mark == mark for batch in self._batches):
            if self._trimmed > after:
                raise TrimmedError(f"trimmed up to {self._trimmed}")
            last = self.last + count
            self._batches.append(Batch(last, count, self._term, mark, data, self._next_chain(last, mark)))
        return self.read(after)

    def _next_chain(self, last: int, mark: int) -> int:
        previous = self._batches[-1].chain if self._batches else 0
        digest = sha256(b"%d %d %d %d" % (previous, last, self._term, mark)).digest()
        return int.from_bytes(digest[:8]) | 1 if self.chained else 0

    def read(self, after: int) -> View:
        found = [batch for batch in self._batches if batch.last >= after][:_BATCHES_MAX]
        return View(self.last, self._term, self._leader, self._trimmed, found)

    def attend(self, member: int) -> Sequence[int]:
        now = self._now()
        self._seen[member] = now
        alive = [each for each, at in self._seen.items() if now - at < _ALIVE_S]
        if self._leader not in alive:
            self._term, self._leader = self._term + 1, member
        return alive

    def leave(self, member: int) -> None:
        self._seen.pop(member, None)

    def post(self, letters: Sequence[tuple[int, bytes]]) -> None:
        for member, message in letters:
            self._messages.setdefault(member, []).append(message)

    def wait(self, member: int, timeout_s: float) -> Sequence[bytes]:  # noqa: ARG002 - `LogCalls` waits
        return self._messages.pop(member, ())

    def load(self, write: Callable[[bytes], object]) -> Position | None:
        if self._snapshot is None:
            return None
        position, parts = self._snapshot
        for part in parts:
            write(part)
        return position

    def save(self, position: Position, parts: Iterator[bytes]) -> bool:
        if self._snapshot is not None and self._snapshot[0].index >= position.index:
            return False
        there = next((each for each in self._batches if each.last - each.count < position.index <= each.last), None)
        if position.index and (there is None or differs(there, position)):
            raise TrimmedError(f"there is no {position}")
        chain = 0 if there is None else there.chain
        self._snapshot = ChainedPosition(position.index, position.term, position.mark, chain), list(parts)
        return True

    def trim(self, index: int) -> None:
        self._trimmed = max(self._trimmed, index)
        self._batches = [batch for batch in self._batches if batch.last >= index]

    def lose(self, entries: int) -> None:
        """Fail over to a copy that lacks about the last `entries` entries, and the last changes of the leader."""
        kept = self.last - entries
        self._term, self._leader = self._batches[0].term if self._batches else 0, 0
        self._batches = [batch for batch in self._batches if batch.last <= kept]

    def lose_unsynced(self, *, attendance: bool) -> None:
        """Forget what a crash loses: the messages, and the record of who is alive."""
        self._messages.clear()
        if attendance:
            self._seen.clear()

    def close(self) -> None:
        """Does nothing: the log stays."""


class TimedMemoryLog(MemoryLog):
    """Implements trimaran.hooks.order.TimedLog. A script may set `clock_error_s`."""

    clock_error_s = 0.0

    def clock(self) -> float:
        return EPOCH_S + self._now() + self.clock_error_s


class LogServer:
    """The server that has the log. While it is `down`, all calls fail. While it `lags`, appends wait for its standby."""

    def __init__(self, log: MemoryLog) -> None:
        self.down = False
        self.lags = False
        self._log = log
        self._unreplicated: list[Callable[[bool], None]] = []

    def hold(self, replicated: Callable[[bool], None]) -> None:
        """Hold an append: `replicated` is called with True when it reaches the standby, or False when it is lost."""
        self._unreplicated.append(replicated)

    def crash(self, *, failover: bool) -> None:
        """Take the server down. With a failover, appends that the standby does not have are lost."""
        self.down = True
        self._log.lose_unsynced(attendance=failover)
        self.catch_up(replicated=not failover)

    def catch_up(self, *, replicated: bool = True) -> None:
        self.lags = False
        waiting, self._unreplicated = self._unreplicated, []
        for append in waiting:
            append(replicated)

    def heal(self) -> None:
        self.down = False
        self.catch_up()


class LogCalls(SimulatedJobs):
    """One connection of a member to the log: one call after another.

    What has reached the log takes effect there, even if the member has died meanwhile.
    """

    _has_begun = False

    def _begin(self, job: Callable[[], Any]) -> None:
        is_first, self._has_begun = not self._has_begun, True
        if is_first and self._purpose == "append":  # it opens the log, which happens on the member's side
            super()._begin(job)
            return
        pause_us = between(self._host.random, BELL_US) if self._purpose == "wait" else 0
        self._host.world.loop.after(self._delay_us() + pause_us, self._arrive, job)

    async def close(self) -> None:
        with suppress(AwayError):  # of the empty job that waits for the others
            await super().close()

    def _delay_us(self) -> int:
        host, world = self._host, self._host.world
        network = world.network
        extra_us = host.random.randrange(network.extra_us) if network.extra_us else 0
        if world.calm_since_us is None and host.random.random() < _RESENT:
            extra_us += between(host.random, _RESENT_US)
        return network.delay_us() + extra_us + host.disk_slow

    def _arrive(self, job: Callable[[], Any]) -> None:
        host, world = self._host, self._host.world
        if world.log_server.down:
            self._break()
        elif self._lost(outgoing=True):
            if host.random.random() < 0.5:
                world.loop.after(between(host.random, _LATE_US), _run_late, job)
            self._break()
        elif not (self._purpose == "append" and world.log_server.lags):
            self._execute(job)
        elif host.random.random() < 0.5:  # the call reaches its deadline first
            world.log_server.hold(partial(_run_late, job))
            self._break()
        else:
            world.log_server.hold(partial(self._execute, job))

    def _execute(self, job: Callable[[], Any], replicated: bool = True) -> None:
        world = self._host.world
        result = result_of(job) if replicated else None
        if world.log_server.down or self._lost(outgoing=False):
            _discard(result)
            self._break()
        else:
            if not self._process.alive:  # its file must not count against the member's next life
                _discard(result)
            world.loop.after(self._delay_us(), self._process.enter, self._finish, result)

    def _lost(self, *, outgoing: bool) -> bool:
        """Whether the member is cut off, as it is from most others, or a connection breaks at random."""
        host, world = self._host, self._host.world
        others = [other for other in world.present if other is not host]
        is_cut = world.network.is_cut
        cut = sum(is_cut(host, other) if outgoing else is_cut(other, host) for other in others)
        return 2 * cut > len(others) or host.random.randrange(1000) < world.network.loss

    def _break(self) -> None:
        host = self._host
        error = AwayError("the connection broke")
        loop, delay_us = host.world.loop, between(host.random, _BROKEN_US)
        if self._purpose == "read" and self._process.alive:
            host.log_silent_until_us = loop.now_us + delay_us
        loop.after(delay_us, self._process.enter, self._finish, error)


def _run_late(job: Callable[[], Any], replicated: bool = True) -> None:
    """Run the job of a member that has lost its connection, if `replicated`, and discard the result."""
    if replicated:
        _discard(result_of(job))


def _discard(result: object) -> None:
    """Close an undelivered snapshot, as a real load does when it loses its connection."""
    if isinstance(result, LoadedSnapshot):
        result.close()


#: How long `wait` takes: a notification comes soon, or is lost.
BELL_US: Final = (200, SECOND_US // 5)

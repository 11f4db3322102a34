"""Runs the program of `trimaran lock` for as long as the lock is held.

Invariant: its process group is killed before the lease can expire, and before the lock is released. Only a program that
exits on its own may leave processes behind, as a script that starts a server does.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import ExitStack, suppress

import trio

from trimaran_cli.ctl import lock_watchdog
from trimaran_cli.ctl.exits import EXIT_LOCK_LOST, Failed
from trimaran_cli.ctl.lock_job import NEEDS_TERMINAL, Job
from trimaran_cli.interrupts import ending_signals, heeded
from trimaran_client.leases import lease_expiry
from trimaran_client.leases.leasing import expiry_of
from trimaran_client.locks.mutex import Mutex
from trimaran_client.locks.session import inner_session

#: How often the lock is checked, and how long before the lease's end the watchdog acts.
_TICK_S = 0.1
_GRACE_S_MAX = 5
#: After a signal has ended the program, such as a shell: how long its children may take to clean up.
_CHILDREN_S = 30


async def run_program(program: Sequence[str], mutex: Mutex) -> int:
    """Run the program while the lock is held.

    Returns its code as `Popen.wait` does. Raises OSError if it cannot start, and Failed if the lock is lost.
    """
    numbers = [
        *ending_signals(),
        signal.SIGCHLD,
        *heeded("SIGWINCH", "SIGTSTP", *(each.name for each in NEEDS_TERMINAL)),
    ]
    await trio.lowlevel.checkpoint()
    with trio.open_signal_receiver(*numbers) as signals, ExitStack() as stack:
        return await _Supervisor(mutex, signals, stack).run(program)


class _Supervisor:
    def __init__(self, mutex: Mutex, signals: AsyncIterator[int], stack: ExitStack) -> None:
        self._mutex = mutex
        self._signals = signals
        # A renewal is due with two thirds of the TTL left, so this leaves it almost half of the TTL to succeed.
        self._grace_s = min(mutex.session.ttl_s / 5, _GRACE_S_MAX)
        script = [sys.executable, "-I", "-S", lock_watchdog.__file__]
        self._watchdog = stack.enter_context(
            subprocess.Popen(script, stdin=subprocess.PIPE, bufsize=0, start_new_session=True)  # noqa: S603  # our own script
        )
        stack.callback(self._watchdog.kill)
        self._job = Job(stack)

    async def run(self, program: Sequence[str]) -> int:
        variables = {"ETCD_LOCK_KEY": os.fsdecode(self._mutex.key), "ETCD_LOCK_REV": str(self._mutex.fencing_token)}
        if self._is_lost():
            raise Failed(f'lock lost before "{program[0]}" was started', EXIT_LOCK_LOST)
        self._feed_watchdog()
        self._job.start(program, {**os.environ, **variables})
        while (code := self._job.poll()) is None and not self._is_lost():
            await self._tick()
        if code is None or self._is_lost():
            await self._terminate()
            text = f'lock lost while "{program[0]}" was running: its key was deleted or its lease was not renewed'
            raise Failed(text, EXIT_LOCK_LOST)
        if self._job.was_told_to_end or code < 0:
            with trio.move_on_after(_CHILDREN_S):
                while self._job.send(0) and not self._is_lost():
                    await self._tick()
            await self._terminate()
        else:
            self._job.disown()
        return code

    async def _terminate(self) -> None:
        self._job.forward(signal.SIGTERM)
        with trio.move_on_after(min(self._grace_s, max(0, self._left_s()))):
            while self._job.poll() is None or self._job.send(0):
                await self._tick()

    async def _tick(self) -> None:
        self._job.send(0)  # forgets an empty group
        self._feed_watchdog()
        with trio.move_on_after(_TICK_S) as scope:
            async for number in self._signals:  # all pending ones, because the next poll may suspend the command
                if number != signal.SIGCHLD:
                    self._job.forward(number)
                scope.deadline = min(scope.deadline, trio.current_time() + 0.01)
        self._job.reap(self._watchdog)

    def _is_lost(self) -> bool:
        return self._mutex.lost or self._left_s() <= self._grace_s or self._watchdog.poll() == 0

    def _left_s(self) -> float:
        return expiry_of(inner_session(self._mutex.session).lease) - lease_expiry.now() - _TICK_S

    def _feed_watchdog(self) -> None:
        assert self._watchdog.stdin is not None
        line = " ".join(map(str, [time.monotonic() + self._left_s(), *self._job.groups]))
        if self._watchdog.poll():
            raise Failed("the watchdog process has died, so the program was killed")
        with suppress(BrokenPipeError):  # it has just acted
            self._watchdog.stdin.write(f"{line}\n".encode())

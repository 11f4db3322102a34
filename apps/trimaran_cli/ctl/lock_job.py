"""A program in a process group of its own, which shares the command's terminal. Knows nothing of locks.

Only one group can use a terminal at a time. It goes to the group that tries to use it, so that both a password prompt and
a pager in a pipeline work. While the program has it, the calling script misses Ctrl-C, so a sentinel process in the
program's group records that. It is passed on only when the program exits: if the script died earlier, its shell would
take the terminal from a program that still needs it.
"""

from __future__ import annotations

import errno
import os
import signal
import subprocess
import sys
import termios
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress

from trimaran_cli.ctl.orphans import reap_orphans

NEEDS_TERMINAL = (signal.SIGTTIN, signal.SIGTTOU)
_ENDING = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT)
#: Runs with every signal blocked. When its input ends, it writes the numbers of those that were sent to it.
_SENTINEL = """
import os, signal
os.read(0, 1)
for number in signal.sigpending():  # a typed signal has no sender; macOS cannot tell
    if not hasattr(signal, "sigtimedwait") or signal.sigtimedwait([number], 0).si_pid == 0:
        os.write(1, bytes([number]))
"""


class Job:
    """A program in its own process group. Closing `stack` kills its processes and takes the terminal back."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack
        self._received: set[int] = set()
        self._sentinel: subprocess.Popen[bytes] | None = None
        # Another process founds the group: its ID is then known before the program runs, which can still call setsid.
        self._founder = stack.enter_context(
            subprocess.Popen(["/bin/sh", "-c", "read _"], stdin=subprocess.PIPE, process_group=0)
        )
        self.groups = [self._founder.pid]
        stack.callback(self._take_terminal)

    def start(self, program: Sequence[str], environment: Mapping[str, str]) -> None:
        self._process = self._stack.enter_context(
            subprocess.Popen(  # noqa: S603  # the user's own
                program, stdin=subprocess.DEVNULL, close_fds=False, env=environment, process_group=self._founder.pid
            )
        )
        self.groups.append(self._process.pid)  # some programs, such as timeout(1), start a group of their own
        self._stack.callback(self.send, signal.SIGKILL)
        self._founder.kill()
        self._founder.wait()

    def send(self, number: int) -> bool:
        """Signal the job's process groups. Returns whether any process got the signal."""
        reached = []
        for group in self.groups:
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(group, number)
                reached.append(group)
        if self._process.pid in reached:  # the ID of an empty group can be reused
            self.groups = reached
        return bool(reached)

    def forward(self, number: int) -> None:
        """Handle a signal that the command has received."""
        self._received.add(number)
        if number in NEEDS_TERMINAL and _move_terminal([*self.groups, os.getpgrp()], os.getpgrp()):
            os.killpg(os.getpgrp(), signal.SIGCONT)
        elif number in (signal.SIGTSTP, *NEEDS_TERMINAL):
            self.send(signal.SIGTSTP)
            self._suspend(os.getpid())
        else:
            self.send(number)
            if number in _ENDING:
                self.send(signal.SIGCONT)  # a suspended process cannot handle it

    @property
    def was_told_to_end(self) -> bool:
        return not self._received.isdisjoint(_ENDING)

    def disown(self) -> None:
        """Leave its remaining processes running."""
        self._take_terminal()
        self.groups = []

    def poll(self) -> int | None:
        """As `Popen.poll`. What the terminal did to the program is passed on to the command's pipeline or script."""
        if self._process.returncode is None:
            pid, status = os.waitpid(self._process.pid, os.WNOHANG | os.WUNTRACED)
            if pid and os.WIFSTOPPED(status):
                self._stopped(os.WSTOPSIG(status))
            elif pid:
                self._process.returncode = os.waitstatus_to_exitcode(status)
                self._interrupt_caller()
        return self._process.returncode

    def reap(self, other_child: subprocess.Popen[bytes]) -> None:
        """Reap adopted processes: as zombies, they would still count as members of the group."""
        own = [each.pid for each in (other_child, self._sentinel) if each and each.poll() is None]
        reap_orphans([*own, self._process.pid] if self._process.returncode is None else own)

    def _interrupt_caller(self) -> None:
        typed = self._end_sentinel() & {signal.SIGINT, signal.SIGQUIT}
        if self._process.returncode == -signal.SIGINT and signal.SIGINT not in self._received and self._take_terminal():
            typed.add(signal.SIGINT)  # in raw mode, a program reads Ctrl-C and signals only itself
        for number in typed - self._received:
            self._received.add(number)
            self._take_terminal()
            handler = signal.signal(number, signal.SIG_IGN)  # or the program's children would get it twice
            os.killpg(os.getpgrp(), number)
            signal.signal(number, handler)

    def _start_sentinel(self) -> None:
        with suppress(OSError), _blocked(signal.valid_signals()):  # the program can run without one
            self._sentinel = self._stack.enter_context(
                subprocess.Popen(  # noqa: S603  # our own script
                    [sys.executable, "-I", "-S", "-c", _SENTINEL],
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                    stderr=subprocess.DEVNULL,
                    process_group=os.getpgid(self._process.pid),
                )
            )
            self._stack.callback(self._sentinel.kill)

    def _end_sentinel(self) -> set[int]:
        """The signals that the program's group has received since it first used the terminal."""
        if self._sentinel is None:
            return set()
        self._sentinel.send_signal(signal.SIGCONT)  # it cannot block SIGSTOP
        return set(self._sentinel.communicate()[0])

    def _stopped(self, number: int) -> None:
        if number in NEEDS_TERMINAL:
            self._give_terminal()
        elif self._take_terminal():
            self._suspend(-os.getpgrp())

    def _give_terminal(self) -> None:
        if self._sentinel is None:
            self._start_sentinel()
        if _move_terminal([os.getpgrp(), *self.groups], os.getpgid(self._process.pid)) or _wait_for_terminal():
            self.send(signal.SIGCONT)
        else:  # it would hold the lock forever
            self.forward(signal.SIGKILL if signal.SIGTERM in self._received else signal.SIGTERM)

    def _suspend(self, pid: int) -> None:
        """Suspend `pid`, which is this process or its group. Blocks until it is continued, then resumes the job."""
        handler = signal.signal(signal.SIGTSTP, signal.SIG_DFL)
        os.kill(pid, signal.SIGTSTP)
        signal.signal(signal.SIGTSTP, handler)
        self.send(signal.SIGCONT)

    def _take_terminal(self) -> bool:
        return _move_terminal(self.groups, os.getpgrp())


def _move_terminal(owners: Sequence[int], group: int) -> bool:
    """Put `group` in the foreground, if there is a terminal and one of `owners` has it."""
    with suppress(OSError), open(os.ctermid(), "rb", buffering=0) as terminal:
        if os.tcgetpgrp(terminal.fileno()) in owners:
            with _blocked([signal.SIGTTOU]):
                os.tcsetpgrp(terminal.fileno(), group)
            return True
    return False


def _wait_for_terminal() -> bool:
    """Suspend the command's group while it is in the background. False if it is orphaned: no shell can continue it."""
    handler = signal.signal(signal.SIGTTOU, signal.SIG_DFL)
    try:
        with open(os.ctermid(), "rb", buffering=0) as terminal:
            termios.tcdrain(terminal)
    except (OSError, termios.error) as error:
        return bool(error.args[0] != errno.EIO)
    finally:
        signal.signal(signal.SIGTTOU, handler)
    return True


@contextmanager
def _blocked(numbers: Iterable[int]) -> Iterator[None]:
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)

"""A program in a process group of its own, which shares the command's terminal. Knows nothing of locks.

Only one group can use a terminal at a time. It goes to the group that tries to use it, so that both a password prompt and
a pager in a pipeline work.
"""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress

NEEDS_TERMINAL = (signal.SIGTTIN, signal.SIGTTOU)
_ENDING = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT)


class Job:
    """Closing `stack` kills its processes and takes the terminal back."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack
        self._received: set[int] = set()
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
        """Whether any process got the signal."""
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
                is_ctrl_c = self._process.returncode == -signal.SIGINT and signal.SIGINT not in self._received
                if is_ctrl_c and self._take_terminal():
                    os.killpg(os.getpgrp(), signal.SIGINT)
        return self._process.returncode

    def _stopped(self, number: int) -> None:
        if number in NEEDS_TERMINAL and _move_terminal([os.getpgrp(), *self.groups], os.getpgid(self._process.pid)):
            self.send(signal.SIGCONT)
        elif number in NEEDS_TERMINAL or self._take_terminal():
            self._suspend(-os.getpgrp())

    def _suspend(self, pid: int) -> None:
        """Returns when the command is continued."""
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
            mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTTOU])
            try:
                os.tcsetpgrp(terminal.fileno(), group)
            finally:
                signal.pthread_sigmask(signal.SIG_SETMASK, mask)
            return True
    return False

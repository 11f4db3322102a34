"""How a command fails: its message, and etcdctl's exit codes.

Source: etcd pkg/cobrautl/error.go.
"""

from __future__ import annotations

from typing import Any, NoReturn

import click

EXIT_ERROR = 1
EXIT_BAD_CONNECTION = 2
EXIT_INVALID_INPUT = 3
EXIT_BAD_FEATURE = 4
EXIT_INTERRUPTED = 5
#: The exit codes of `lock` are not etcdctl's. Few programs use them; 75 is EX_TEMPFAIL in sysexits.h.
EXIT_LOCK_BUSY = 75
EXIT_LOCK_LOST = 76
EXIT_BAD_ARGS = 128
#: The exit code that shells use for a program that was terminated by SIGINT.
EXIT_SIGINT = 130
EXIT_SIGPIPE = 141


class Failed(click.ClickException):
    """Ends the command with etcdctl's message. `next_step` is an additional line of our own."""

    def __init__(self, message: str, exit_code: int = EXIT_ERROR, next_step: str = "") -> None:
        super().__init__(message)
        self.exit_code = exit_code  # type: ignore[misc]  # click declares it as a class variable
        self.next_step = next_step

    def show(self, file: Any = None) -> None:
        click.echo(f"Error: {self.message}", file=file, err=file is None)
        if self.next_step:
            click.echo(f"Next: {self.next_step}", file=file, err=file is None)


def bad_args(message: str) -> NoReturn:
    raise Failed(message, EXIT_BAD_ARGS)

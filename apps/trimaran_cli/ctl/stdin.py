"""Reads text from standard input: lines, and passwords. It must be UTF-8; a byte-order mark is dropped."""

from __future__ import annotations

import sys
from collections.abc import Iterator

import click

from trimaran_cli.ctl.exits import EXIT_INVALID_INPUT, Failed
from trimaran_support.text import NotTextError, text_of


def input_lines() -> Iterator[str]:
    """Each line as soon as it arrives. Raises Failed."""
    for number, line in enumerate(sys.stdin.buffer, 1):
        try:
            yield text_of(line)
        except NotTextError as error:
            raise Failed(f"standard input, line {number} {error}", EXIT_INVALID_INPUT) from None


def prompt_password(question: str, *, default: str | None = None, suffix: str = ": ") -> str:
    """Prompt without echo; without a terminal, read a line of standard input. Raises Failed or click.Abort.

    Without a `default`, an empty line repeats the question.
    """
    try:
        typed: str = click.prompt(
            question, default, hide_input=True, show_default=False, prompt_suffix=suffix, err=True
        )
        # Python has decoded it by the locale, which may let invalid bytes, NULs and a byte-order mark through.
        return text_of(typed.encode()).removesuffix("\r")
    except (UnicodeError, NotTextError):  # without its text, which may quote the password
        raise Failed(
            "the password on standard input is not UTF-8: save the file as UTF-8", EXIT_INVALID_INPUT
        ) from None

"""Reads standard input line by line, as UTF-8 or as its byte-order mark says. Windows writes such marks."""

from __future__ import annotations

import codecs
import sys
from collections.abc import Iterator
from io import BytesIO

from trimaran_cli.ctl.exits import EXIT_INVALID_INPUT, Failed
from trimaran_support.text import NotTextError, is_utf16, text_of


def input_lines() -> Iterator[str]:
    """Each line as soon as it arrives. Bytes that are not UTF-8 are kept (surrogateescape), as keys may have them."""
    source = sys.stdin.buffer
    line = source.readline()
    if is_utf16(line):
        try:
            source = BytesIO(text_of(line + source.read()).encode())
        except NotTextError as error:
            raise Failed(f"standard input, line {error.line} {error}", EXIT_INVALID_INPUT) from None
        line = source.readline()
    line = line.removeprefix(codecs.BOM_UTF8)
    while line:
        yield line.decode(errors="surrogateescape")
        line = source.readline()

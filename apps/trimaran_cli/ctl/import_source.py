"""The source of `trimaran import`: a validated copy of the whole file, which may be a pipe or change later."""

from __future__ import annotations

import hashlib
import os
import secrets
import sqlite3
import sys
from collections.abc import Iterable, Iterator
from contextlib import closing, nullcontext
from pathlib import Path
from typing import Any, Final, TypeAlias

from trimaran_cli.ctl.exits import EXIT_INVALID_INPUT, Failed
from trimaran_cli.ctl.export_format import read_keys
from trimaran_cli.ctl.json_reader import JsonReader
from trimaran_cli.ctl.printer_keys import printable
from trimaran_cli.ctl.progress import counting
from trimaran_client.calls.scanning import PAGE_BYTES
from trimaran_client.data.values import KeyValue
from trimaran_client.undo.spool import Spool

#: Its rows are named tuples as plain ones.
Rows: TypeAlias = Spool[tuple[Any, ...]]

_PAGE_KEYS: Final = 1_024


def copy_file(name: str, spool: Rows) -> int:
    """Returns the number of keys. Raises Failed for the file, and OSError or sqlite3.Error for temporary files."""
    count = 0
    with counting("keys read") as progress:
        for page in _pages(_read(name)):
            spool.append(page)
            count += len(page)
            progress(count)
    return count


def _read(name: str) -> Iterator[KeyValue]:
    shown = "standard input" if name == "-" else name
    try:
        with nullcontext(sys.stdin.buffer) if name == "-" else Path(os.path.expanduser(name)).open("rb") as file:
            reader = JsonReader(file)
            try:
                yield from _unique_keys(reader)
            except ValueError as error:
                remedy = "nothing was changed; correct the file, or create it again with trimaran export"
                raise Failed(f"{shown}, line {reader.line}: {error}", EXIT_INVALID_INPUT, remedy) from None
    except OSError as error:
        raise Failed(f"cannot read {shown}: {error.strerror or error}") from error


def _unique_keys(reader: JsonReader) -> Iterator[KeyValue]:
    """The set of keys is a temporary database, which spills to disk. It has keyed hashes, as the keys may be secret."""
    secret = secrets.token_bytes(16)
    with closing(sqlite3.connect("")) as seen:
        seen.execute("CREATE TABLE seen (hash BLOB PRIMARY KEY) WITHOUT ROWID")
        for kv in read_keys(reader):
            digest = hashlib.blake2b(kv.key, digest_size=16, key=secret).digest()
            if not seen.execute("INSERT OR IGNORE INTO seen VALUES (?)", (digest,)).rowcount:
                raise ValueError(f"duplicate key {printable(kv.key):.200}")
            yield kv


def _pages(kvs: Iterable[KeyValue]) -> Iterator[list[tuple[Any, ...]]]:
    page: list[tuple[Any, ...]] = []
    size = 0
    for kv in kvs:
        page.append(tuple(kv))
        size += len(kv.key) + len(kv.value)
        if size >= PAGE_BYTES or len(page) == _PAGE_KEYS:
            yield page
            page, size = [], 0
    yield page

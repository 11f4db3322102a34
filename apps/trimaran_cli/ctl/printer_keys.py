"""Prints keys and values for people to read: as lines (`simple`) and tables.

Source: etcd etcdctl/ctlv3/command/printer_simple.go, util.go.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from trimaran.api import messages as pb
from trimaran_cli.ctl.flags import Settings
from trimaran_cli.ctl.gotext import quote
from trimaran_cli.ctl.printer import Table


def in_hex(text: bytes) -> bytes:
    return "".join([f"\\x{byte:02x}" for byte in text]).encode()


def kv_lines(settings: Settings, kvs: Iterable[pb.KeyValue], *, value_only: bool = False) -> Iterator[bytes]:
    for kv in kvs:
        if not value_only:
            yield in_hex(kv.key) if settings.hex else kv.key
        yield in_hex(kv.value) if settings.hex else kv.value


def put_lines(settings: Settings, response: pb.PutResponse) -> Iterator[bytes]:
    yield b"OK"
    if response.HasField("prev_kv"):
        yield from kv_lines(settings, [response.prev_kv])


def delete_lines(settings: Settings, response: pb.DeleteRangeResponse) -> Iterator[bytes]:
    yield str(response.deleted).encode()
    yield from kv_lines(settings, response.prev_kvs)


def kv_table(settings: Settings, kvs: Iterable[pb.KeyValue]) -> Table:
    """A table, which etcdctl does not have. Text that does not fit into a cell is quoted as in Go."""
    headings = ("key", "value", "version", "create revision", "mod revision", "lease")
    rows = [
        (
            key_text(settings, kv.key),
            key_text(settings, kv.value),
            str(kv.version),
            str(kv.create_revision),
            str(kv.mod_revision),
            f"{kv.lease:016x}" if kv.lease else "",
        )
        for kv in kvs
    ]
    return Table(headings, rows)


def key_text(settings: Settings, text: bytes) -> str:
    if settings.hex:
        return in_hex(text).decode()
    return printable(text)


def printable(text: bytes | str) -> str:
    """The text itself, or quoted as in Go if it has invalid UTF-8 or characters that a terminal would not show."""
    if isinstance(text, str):
        text = text.encode(errors="surrogateescape")
    try:
        plain = text.decode()
    except UnicodeDecodeError:
        return quote(text)
    return plain if plain.isprintable() else quote(text)


def short_text(settings: Settings, text: bytes, bytes_max: int = 60) -> str:
    """Like `key_text`, but truncated, and with quotes if it is empty."""
    if len(text) <= bytes_max:
        return key_text(settings, text) or '""'
    end = next((end for end in range(bytes_max, bytes_max - 4, -1) if text[end] & 0xC0 != 0x80), bytes_max)
    return f"{key_text(settings, text[:end])}... ({len(text):,} bytes)"


def counted(number: int, noun: str = "key") -> str:
    return f"{number:,} {noun}{'' if number == 1 else 's'}"

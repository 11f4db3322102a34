"""Writes a large message as JSON in slices, so that other requests are served in between.

Pure. A message of a hundred thousand keys takes half a second to write, and one thread serves clients and heartbeats.
So a message longer than SLICE_BYTES is not decoded as a whole: its wire form is read field by field, and long fields
inside are handled the same way.
Source: protobuf.dev/programming-guides/encoding.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import Final

from trimaran.api.wire import read_varint
from trimaran_etcd.gateway.mapping import Form

#: Bytes of wire form that are converted per slice: some milliseconds for small keys.
SLICE_BYTES: Final = 32 * 1024
#: Fields read per slice.
SLICE_FIELDS: Final = 500

Slices = Generator[None, None, None]
Out = Callable[[bytes], object]
#: (start, end) of consecutive fields with the same number.
Run = tuple[int, int]


def write_slices(form: Form, data: bytes, out: Out) -> Slices:
    """Pass the JSON text of a message in wire form to `out`, in pieces. Other work can run at each yield."""
    if len(data) <= SLICE_BYTES or not form.submessages:
        out(form.encode(data))
        yield
        return
    plain, runs = yield from _sort(form, data)
    separator = b"{"
    text = form.encode(bytes(plain))
    if text != b"{}":
        out(text[:-1])
        separator = b","
    for number, spans in runs.items():
        name, inner, repeated = form.submessages[number]
        out(b'%s"%s":' % (separator, name.encode()))
        separator = b","
        if repeated:
            yield from _write_list(form, number, data, spans, out)
        else:  # a message in several parts is equal to the parts joined
            joined = b"".join(data[_payload_at(data, at) : end] for at, end in spans)
            yield from write_slices(inner, joined, out)
    out(b"{}" if separator == b"{" else b"}")


def _sort(form: Form, data: bytes) -> Generator[None, None, tuple[bytearray, dict[int, list[Run]]]]:
    """The fields without messages, joined, and the positions of the others.

    Fields that are not lists are one run each.
    """
    plain = bytearray()
    runs: dict[int, list[Run]] = {}
    at, walked, end = 0, 0, len(data)
    while at < end:
        start = at
        number, at = _skip(data, at)
        submessage = form.submessages.get(number)
        if submessage is None:
            plain += data[start:at]
        else:
            spans = runs.setdefault(number, [])
            if submessage[2] and spans and spans[-1][1] == start:
                spans[-1] = (spans[-1][0], at)
            else:
                spans.append((start, at))
        walked += 1
        if walked % SLICE_FIELDS == 0:
            yield
    return plain, runs


def _write_list(form: Form, number: int, data: bytes, spans: list[Run], out: Out) -> Slices:
    name, inner, _ = form.submessages[number]
    #: Length of the text around the elements if only this field is written: {"name":[ and ]}
    before, after = len(name) + 5, -2
    separator = b"["
    for at, end in spans:
        while at < end:
            batch_end, count = at, 0
            while batch_end < end and count < SLICE_FIELDS:
                _, after_next = _skip(data, batch_end)
                if count and after_next - at > SLICE_BYTES:
                    break
                batch_end, count = after_next, count + 1
            out(separator)
            if count == 1 and batch_end - at > SLICE_BYTES:
                yield from write_slices(inner, data[_payload_at(data, at) : batch_end], out)
            else:
                out(form.encode(data[at:batch_end])[before:after])
                yield
            separator = b","
            at = batch_end
    out(b"]")


def _skip(data: bytes, at: int) -> tuple[int, int]:
    """The number of the field at `at`, and the start of the next one. The member's own messages are always valid."""
    key, at = read_varint(data, at)
    kind = key & 7
    if kind == 2:
        length, at = read_varint(data, at)
        at += length
    elif kind == 0:
        _, at = read_varint(data, at)
    else:
        at += 8 if kind == 1 else 4
    return key >> 3, at


def _payload_at(data: bytes, at: int) -> int:
    _, at = read_varint(data, at)
    return read_varint(data, at)[1]

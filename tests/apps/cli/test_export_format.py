"""The files of `trimaran export` and `trimaran import`."""

import json
import tracemalloc
from io import BytesIO

import pytest

from trimaran_cli.ctl import json_reader
from trimaran_cli.ctl.export_format import TAIL, entry, head, read_keys
from trimaran_cli.ctl.json_reader import JsonReader
from trimaran_client.data.values import KeyValue
from trimaran_client.undo import spool

KVS = [
    KeyValue("größe".encode(), '\x1b[2J\x7f\x9b\u202e"\\\r\n😀'.encode()),
    KeyValue(b"\xff", b"\0\1", lease=-5),
    KeyValue(b"empty", lease=2**63 - 1),
]
FILE = head(12345) + b"".join(entry(kv, is_first=not n) for n, kv in enumerate(KVS)) + TAIL


def read(content):
    return list(read_keys(JsonReader(BytesIO(content))))


def test_the_file_is_readable_and_safe_for_a_terminal():
    assert "größe" in FILE.decode()
    assert FILE.decode().replace("\n", "").isprintable()


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_encoding_layout_and_chunk_boundaries_do_not_matter(encoding, monkeypatch):
    indented = json.dumps(json.loads(FILE), indent="\t", sort_keys=True).replace("\n", "\r\n")
    for size in range(2, 100):
        monkeypatch.setattr(json_reader, "CHUNK_BYTES", size)
        assert read(FILE.decode().encode(encoding)) == read(indented.encode(encoding)) == KVS


def test_every_truncation_is_rejected():
    for size in range(len(FILE) - 1):
        with pytest.raises(ValueError, match=r"truncated|invalid JSON"):
            read(FILE[:size])


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (FILE + FILE, "after the end"),
        (FILE.decode().encode("utf-16"), "is not UTF-8: save the file as UTF-8"),
        ("{}".encode("utf-16-le"), "is not UTF-8: save the file as UTF-8"),
        (FILE.replace(b"export/1", b"export/2"), "unknown format"),
        (FILE.replace(b'"value": ""', b'"valeu": ""'), "unknown field"),
        (FILE.replace(b'"value": "",', b""), "exactly one"),
        (FILE.replace(b'"value": ""', b'"value": 1'), "must be a string"),
        (FILE.replace(b'"value": ""', b'"key": ""'), "twice"),
        (FILE.replace(b"empty", b""), "key is empty"),
        (FILE.replace(b"empty", b"\\ud800"), "not valid Unicode"),
        (FILE.replace(b"empty", b"\xe9"), "save the file as UTF-8"),
        (FILE.replace(b"/w==", b"/w!=="), "not valid base64"),
        (b'{"kvs": [{"key": "name"}]}', "must have"),
        (b'{"header": {}, "kvs": [{"key": "name"}], "format": "trimaran-export/1"}', "must come before"),
        (b'{"header": {}, "kvs": [], "more": true}', "only some"),
        (b'{"header": {}, "kvs": [{"key": "YQ=="}]}', "no values"),
        (b'{"header": {}, "count": 3}', "is missing"),
    ],
    ids=lambda each: each if isinstance(each, str) else "",
)
def test_mistakes_are_reported(content, message):
    with pytest.raises(ValueError, match=message):
        read(content)


def test_the_consoles_export_is_streamed_even_without_line_breaks():
    kvs = b'{"key":"YQ==","mod_revision":"2","lease":"16"},{"key" oops},' + b'{"key":"Yg=="},' * 100_000
    source = BytesIO(b'{"header":{"revision":"2"},"count":"100002","kvs":[' + kvs)
    keys = read_keys(JsonReader(source))
    assert next(keys) == KeyValue(b"a", lease=16)
    with pytest.raises(ValueError, match="invalid JSON"):
        next(keys)
    assert source.tell() == json_reader.CHUNK_BYTES


def test_format_or_header_may_come_last():
    assert read(json.dumps(dict(reversed(json.loads(FILE).items()))).encode()) == KVS
    assert read(b'{"kvs": [{"key": "YQ==", "value": "Yg=="}], "header": {}}') == [KeyValue(b"a", b"b")]


def test_format_that_comes_last_keeps_memory_bounded_and_line_numbers_exact(monkeypatch):
    monkeypatch.setattr(spool, "MEMORY_BYTES", 1)
    kvs = b'{"key": "a", "value": "%b"},\n' % (b"x" * 10_000) * 1000
    reader = JsonReader(BytesIO(b'{"kvs": [' + kvs + b'{"key": "b"}\n],\n"format": "trimaran-export/1"}'))
    tracemalloc.start()
    try:
        with pytest.raises(ValueError, match="exactly one"):
            all(read_keys(reader))
        assert tracemalloc.get_traced_memory()[1] < len(kvs) / 2
    finally:
        tracemalloc.stop()
    assert reader.line == 1001

"""The files of `export` and `import`: one JSON object, whose list "kvs" has one key on each line.

With a "format" field, keys and values are text, unless the field's name ends in _base64. Without it, the file is a Range
response, as the console and `get -w json` write it, and all of them are base64. The closing brackets are written last,
so an incomplete file is never valid. There is no count or checksum, because people edit these files.
"""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Iterator, Mapping
from contextlib import closing, suppress
from typing import Any, Final

from trimaran_cli.ctl.json_reader import CHUNK_BYTES, JsonReader
from trimaran_client.data.values import KeyValue
from trimaran_client.undo.spool import Spool

FORMAT: Final = "trimaran-export/1"
TAIL: Final = b"\n]}\n"

_TOP_FIELDS: Final = frozenset({"format", "revision", "kvs", "header", "count", "more"})
_EXPORT_FIELDS: Final = frozenset({"key", "key_base64", "value", "value_base64", "lease"})
_RANGE_FIELDS: Final = frozenset({"key", "value", "lease", "create_revision", "mod_revision", "version"})


def head(revision: int) -> bytes:
    return f'{{"format": "{FORMAT}", "revision": {revision}, "kvs": ['.encode()


def entry(kv: KeyValue, *, is_first: bool) -> bytes:
    lease = {"lease": f"{kv.lease:016x}"} if kv.lease else {}
    line = json_line(bytes_field("key", kv.key) | bytes_field("value", kv.value) | lease)
    return (b"\n" if is_first else b",\n") + line.encode()


def bytes_field(name: str, data: bytes) -> dict[str, str]:
    if b"\0" not in data:
        with suppress(UnicodeDecodeError):
            return {name: data.decode()}
    return {f"{name}_base64": base64.b64encode(data).decode()}


def json_line(fields: Mapping[str, object]) -> str:
    """Encode one line of JSON. Letters of all scripts stay readable; unprintable characters are escaped."""
    line = json.dumps(fields, ensure_ascii=False)
    if line.isprintable():
        return line
    return line.translate({ord(each): json.dumps(each)[1:-1] for each in set(line) if not each.isprintable()})


def read_keys(reader: JsonReader) -> Iterator[KeyValue]:
    """Yield the file's keys. May raise ValueError even after the last key, so exhaust the iterator to validate it."""
    top: dict[str, Any] = {}
    has_keys = has_values = False
    with closing(Spool[tuple[int, object]]()) as early:
        for fields in _entries(reader, top, early):
            yield (kv := _key_value(fields, is_range="format" not in top))
            has_keys, has_values = True, has_values or bool(kv.value)
    if has_keys and not has_values and "format" not in top:
        raise ValueError("the response has no values, as with --keys-only: if they are empty, use `trimaran export`")


def _entries(reader: JsonReader, top: dict[str, Any], early: Spool[tuple[int, object]]) -> Iterator[object]:
    """Yields the items of "kvs", and fills `top`. Items wait in `early` if their encoding is not known yet."""
    for _ in reader.items("{", "}"):
        name = reader.value()
        if not isinstance(name, str) or name not in _TOP_FIELDS or name in top:
            raise ValueError(f"unknown or repeated field {name!r:.60}")
        reader.expect(":")
        top[name] = None if name == "kvs" else reader.value()
        if name == "kvs" and top.keys().isdisjoint(("format", "header")):
            _set_aside(reader, early)
        elif name == "kvs":
            for _ in reader.items("[", "]"):
                yield reader.value()
        elif name == "format" and top[name] != FORMAT:
            raise ValueError(f"unknown format {top[name]!r:.60}: this version reads {FORMAT}")
        elif name == "format" and "kvs" in top and "header" in top:
            raise ValueError('"format" must come before "kvs" in a file with a "header"')
    reader.expect_end()
    _check_complete(top)
    for page in early.pages():
        for line, fields in page:
            reader.line = line  # for the caller's error message
            yield fields


def _set_aside(reader: JsonReader, early: Spool[tuple[int, object]]) -> None:
    page, size = [], 0
    for _ in reader.items("[", "]"):
        fields = reader.value()
        page.append((reader.line, fields))
        if (size := size + len(str(fields))) >= CHUNK_BYTES:
            early.append(page)
            page, size = [], 0
    early.append(page)


def _check_complete(top: Mapping[str, Any]) -> None:
    if "format" not in top and "header" not in top:
        raise ValueError(f'the file must have "format": "{FORMAT}", or the "header" of a Range response')
    if top.get("more"):
        raise ValueError('the response has only some of the keys ("more" is true): read them without a limit')
    if "kvs" not in top and ("format" in top or top.get("count", 0) not in (0, "0")):
        raise ValueError('"kvs" is missing')


def _key_value(fields: object, *, is_range: bool) -> KeyValue:
    if not isinstance(fields, dict):
        raise ValueError('expected an object with "key" and "value"')  # noqa: TRY004 - a mistake in the file
    if unknown := fields.keys() - (_RANGE_FIELDS if is_range else _EXPORT_FIELDS):
        raise ValueError(f"unknown field {min(unknown)!r:.60}")
    decode = _from_base64 if is_range else _from_either
    key, lease = decode(fields, "key"), str(fields.get("lease", 0))
    if not key:
        raise ValueError("the key is empty")
    if not re.fullmatch(r"-?[0-9]{1,19}" if is_range else r"-?[0-9a-fA-F]{1,16}", lease):
        raise ValueError(f"invalid lease ID {lease!r:.60}")
    return KeyValue(key, decode(fields, "value"), lease=int(lease, 10 if is_range else 16))


def _from_either(fields: Mapping[str, object], name: str) -> bytes:
    binary = f"{name}_base64"
    if (name in fields) == (binary in fields):
        raise ValueError(f'expected exactly one of "{name}" and "{binary}"')
    try:
        return _string(fields, name).encode() if name in fields else _from_base64(fields, binary)
    except UnicodeEncodeError:
        raise ValueError(f'"{name}" is not valid Unicode: use "{binary}"') from None


def _from_base64(fields: Mapping[str, object], name: str) -> bytes:
    text = _string(fields, name)
    try:
        return base64.b64decode(text, validate=True)
    except ValueError:
        hint = "" if name.endswith("_base64") else f': for text, begin the file with "format": "{FORMAT}"'
        raise ValueError(f'"{name}" is not valid base64{hint}') from None


def _string(fields: Mapping[str, object], name: str) -> str:
    if isinstance(text := fields.get(name, ""), str):
        return text
    raise ValueError(f'"{name}" must be a string in double quotes')

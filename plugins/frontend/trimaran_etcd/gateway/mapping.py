"""Converts messages of the API to JSON and back, by proto3's rules as etcd's gateway uses them.

Owns a `Form` for each message type, made once from the descriptors. Output: names as in the .proto files, default
values left out, 64-bit integers as strings, bytes as base64, enums as names. Input: both spellings of a name, numbers
as numbers or strings, base64 in both alphabets with or without padding; unknown fields and enum names are ignored. A
field that is given twice (in one spelling or both) is refused, and so are two mutually exclusive fields: the
intended value is unknown, and a put or delete might use the wrong one. Written by hand because every request passes
here (measured: 4 us to read a Range instead of 22 with `json_format`, 53 to write a response of eight keys instead of
90), and because `json_format` ignores invalid base64.
Source: protobuf.dev/programming-guides/json; etcd server/embed/serve.go (UseProtoNames, DiscardUnknown).
"""

from __future__ import annotations

import json
import re
from base64 import b64encode
from binascii import a2b_base64
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from decimal import Decimal, InvalidOperation
from typing import Any, Final

from google.protobuf.descriptor_pb2 import EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto
from google.protobuf.message import Message

from trimaran.api import messages
from trimaran.api.descriptors import FILE_SET

#: Maximum nesting of objects. The API only needs transactions within transactions.
DEPTH_MAX: Final = 100
#: Objects, lists and members of one body. Each costs fifty bytes of memory and a microsecond, however short its text
#: is.
VALUES_MAX: Final = 50_000

_F: Final = FieldDescriptorProto
_RANGES: Final = {
    _F.TYPE_INT64: (-(2**63), 2**63 - 1),
    _F.TYPE_UINT64: (0, 2**64 - 1),
    _F.TYPE_INT32: (-(2**31), 2**31 - 1),
    _F.TYPE_UINT32: (0, 2**32 - 1),
}
_SHORT: Final = (_F.TYPE_INT32, _F.TYPE_UINT32)
_NUMBER: Final = re.compile(r"-?(0|[1-9][0-9]*)([.][0-9]+)?([eE][+-]?[0-9]+)?")
#: Characters that exist in only one of the two alphabets are invalid in the other.
_URL_ALPHABET: Final = str.maketrans("-_+/", "+/  ")

#: Returns None for a value that is ignored.
Reader = Callable[[Any, int], Any]
Writer = Callable[[Any], Any]


class MappingError(ValueError):
    """JSON that is not a valid message. The message names the field, and what was expected."""


def _refuse_constant(name: str) -> float:
    raise MappingError(f"{name} is not a JSON value")


def _decimal(text: str) -> Decimal:
    try:
        return Decimal(text)
    except InvalidOperation:  # an exponent of twenty digits
        return Decimal("Infinity")


def _object(members: list[tuple[str, Any]]) -> dict[str, Any]:
    found = dict(members)
    if len(found) < len(members):
        ((twice, _),) = Counter(name for name, _ in members).most_common(1)
        raise MappingError(f"the field {twice[:40]!r} appears twice")
    return found


_DECODER: Final = json.JSONDecoder(parse_float=_decimal, parse_constant=_refuse_constant, object_pairs_hook=_object)
_dumps: Final = json.JSONEncoder(separators=(",", ":"), check_circular=False).encode


def parse(body: bytes) -> Any:
    """The first JSON value of `body`, {} for an empty body. As in etcd, the rest is ignored.

    Raises MappingError.
    """
    if body.count(b",") + body.count(b"[") + body.count(b"{") > VALUES_MAX:
        raise MappingError(f"more than {VALUES_MAX} values in one request: split it into several")
    try:
        text = body.decode().lstrip(" \t\r\n")
        return _DECODER.raw_decode(text)[0] if text else {}
    except MappingError:
        raise
    except (ValueError, RecursionError) as error:
        raise MappingError(f"the body is not valid JSON: {error or 'it is nested too deeply'}") from error


class Form:
    """How to read and write messages of one type. `message` is the class."""

    __slots__ = ("choices", "message", "name", "readers", "submessages", "writers")

    def __init__(self, name: str, message: Callable[..., Message]) -> None:
        self.name = name
        self.message = message
        self.readers: dict[str, tuple[str, Reader]] = {}
        self.writers: dict[int, tuple[str, Writer]] = {}
        #: {name of a field in a oneof: number of that oneof}.
        self.choices: dict[str, int] = {}
        #: {field number: (name, form, repeated)} of the fields with messages.
        self.submessages: dict[int, tuple[str, Form, bool]] = {}

    def read(self, value: Any, depth: int = 0) -> Message:
        """Convert a parsed JSON value to a message. Raises MappingError."""
        if not isinstance(value, dict):
            raise MappingError(f"{self.name}: expected an object, got {_shown(value)}")
        if depth > DEPTH_MAX:
            raise MappingError(f"JSON is nested more than {DEPTH_MAX} levels deep")
        fields: dict[str, Any] = {}
        readers = self.readers
        for key, inner in value.items():
            known = readers.get(key)
            if known is None:
                continue
            name, reader = known
            if name in fields:
                raise MappingError(f"the field {name!r} appears twice")
            try:
                fields[name] = None if inner is None else reader(inner, depth)
            except MappingError as error:
                raise MappingError(f"{key}: {error}") from None
        if len(fields) > 1 and self.choices:
            self._check_choices(fields)
        try:
            return self.message(**fields)
        except ValueError as error:  # half a surrogate pair in a string
            raise MappingError(f"{self.name}: {error}") from error

    def _check_choices(self, fields: Mapping[str, Any]) -> None:
        made: dict[int, str] = {}
        for name, value in fields.items():
            choice = None if value is None else self.choices.get(name)
            if choice is not None and made.setdefault(choice, name) != name:
                raise MappingError(f"{self.name}: only one of {made[choice]!r} and {name!r} can be set")

    def write(self, message: Message) -> dict[str, Any]:
        """The message as a dictionary for `json`."""
        writers = self.writers
        written = {}
        for field, value in message.ListFields():
            name, writer = writers[field.number]
            written[name] = writer(value)
        return written

    def encode(self, data: bytes) -> str:
        """The JSON text of a message in wire form."""
        return _dumps(self.write(self.message.FromString(data)))  # type: ignore[attr-defined]


def dumps(value: Mapping[str, Any]) -> bytes:
    return _dumps(value).encode()


def _shown(value: Any) -> str:
    if value is None or isinstance(value, bool):
        return json.dumps(value)
    kinds: dict[type, str] = {dict: "an object", list: "a list", str: "a string"}
    return kinds.get(type(value)) or f"the number {value}"[:40]


# ---- scalars


def _read_bytes(value: Any, _depth: int) -> bytes:
    if not isinstance(value, str):
        raise MappingError(f"expected base64, got {_shown(value)}")
    try:
        if not len(value) % 4:
            return a2b_base64(value, strict_mode=True)
    except ValueError:
        pass
    # Rare cases: the other alphabet, missing padding, or line breaks as in the output of `base64`.
    plain = value.replace("\n", "").replace("\r", "")
    if "-" in plain or "_" in plain:
        plain = plain.translate(_URL_ALPHABET)
    if "=" not in plain:
        plain += "=" * (-len(plain) % 4)
    try:
        return a2b_base64(plain, strict_mode=True)
    except ValueError as error:
        raise MappingError(f"illegal base64 data: {error}") from error


def _write_bytes(value: bytes) -> str:
    return b64encode(value).decode()


def _read_text(value: Any, _depth: int) -> str:
    if not isinstance(value, str):
        raise MappingError(f"expected a string, got {_shown(value)}")
    return value


def _read_bool(value: Any, _depth: int) -> bool:
    if not isinstance(value, bool):
        raise MappingError(f"expected true or false, got {_shown(value)}")
    return value


def _integer_reader(low: int, high: int) -> Reader:
    def read(value: Any, _depth: int) -> int:
        if isinstance(value, str) and _NUMBER.fullmatch(value):
            value = _decimal(value)
        if not isinstance(value, int | Decimal) or isinstance(value, bool):
            raise MappingError(f"expected an integer, got {_shown(value)}")
        if not low <= value <= high:
            raise MappingError(f"{str(value)[:40]} is not between {low} and {high}")
        whole = int(value)
        if whole != value:
            raise MappingError(f"expected an integer, got {_shown(value)}")
        return whole

    return read


def _enum_reader(enum: EnumDescriptorProto) -> Reader:
    numbers = {value.name: value.number for value in enum.value}
    read_number = _integer_reader(*_RANGES[_F.TYPE_INT32])

    def read(value: Any, depth: int) -> int | None:
        if isinstance(value, str):
            return numbers.get(value)
        number: int = read_number(value, depth)
        return number

    return read


def _enum_writer(enum: EnumDescriptorProto) -> Writer:
    names = {value.number: value.name for value in reversed(enum.value)}
    return lambda number: names.get(number, number)


def _same(value: Any) -> Any:
    return value


# ---- making the forms


def _list_reader(read: Reader) -> Reader:
    def read_list(value: Any, depth: int) -> list[Any]:
        if not isinstance(value, list):
            raise MappingError(f"expected a list, got {_shown(value)}")
        return [known for item in value if (known := read(item, depth)) is not None]

    return read_list


def _list_writer(write: Writer) -> Writer:
    return lambda values: [write(value) for value in values]


def _message_reader(form: Form) -> Reader:
    return lambda value, depth: form.read(value, depth + 1)


def _scalar(field: FieldDescriptorProto, enums: Mapping[str, EnumDescriptorProto]) -> tuple[Reader, Writer]:
    if field.type == _F.TYPE_ENUM:
        enum = enums[field.type_name]
        return _enum_reader(enum), _enum_writer(enum)
    if field.type in _RANGES:
        return _integer_reader(*_RANGES[field.type]), _same if field.type in _SHORT else str
    plain: Mapping[int, tuple[Reader, Writer]] = {
        _F.TYPE_BYTES: (_read_bytes, _write_bytes),
        _F.TYPE_STRING: (_read_text, _same),
        _F.TYPE_BOOL: (_read_bool, _same),
    }
    return plain[field.type]  # a KeyError shows that the API uses a new type


def _add_field(
    form: Form, field: FieldDescriptorProto, forms: Mapping[str, Form], enums: Mapping[str, EnumDescriptorProto]
) -> None:
    repeated = field.label == _F.LABEL_REPEATED
    if field.type == _F.TYPE_MESSAGE:
        inner = forms[field.type_name]
        form.submessages[field.number] = (field.name, inner, repeated)
        read = _message_reader(inner)
        write: Writer = inner.write
    else:
        read, write = _scalar(field, enums)
    if repeated:
        read, write = _list_reader(read), _list_writer(write)
    if field.HasField("oneof_index") and not field.proto3_optional:
        form.choices[field.name] = field.oneof_index
    form.readers[field.json_name] = form.readers[field.name] = (field.name, read)
    form.writers[field.number] = (field.name, write)


def _enums(file: FileDescriptorProto) -> Iterator[tuple[str, EnumDescriptorProto]]:
    yield from ((f".{file.package}.{enum.name}", enum) for enum in file.enum_type)
    for message in file.message_type:
        yield from ((f".{file.package}.{message.name}.{enum.name}", enum) for enum in message.enum_type)


def _make_forms() -> dict[str, Form]:
    files = [file for file in FILE_SET.file if file.package != _NOT_ROUTED]
    enums = {name: enum for file in files for name, enum in _enums(file)}
    found = {f".{file.package}.{message.name}": message for file in files for message in file.message_type}
    forms = {name: Form(message.name, getattr(messages, message.name)) for name, message in found.items()}
    for name, message in found.items():
        for field in message.field:
            _add_field(forms[name], field, forms, enums)
    return {name[1:]: form for name, form in forms.items()}


#: gRPC's own health service has no route, and the only map field of all messages.
_NOT_ROUTED: Final = "grpc.health.v1"
#: {full name of a message: its form}.
FORMS: Final[Mapping[str, Form]] = _make_forms()

"""Converts messages of the API and of services plugins to JSON and back, by proto3's rules as etcd's gateway uses them.

Owns a `Form` for each message type, made once from the descriptors. Output: names as in the .proto files, default
values left out, 64-bit integers as strings, bytes as base64, enums as names. Input: both spellings of a name, numbers
as numbers or strings, base64 in both alphabets with or without padding; unknown fields and enum names are ignored. A
field that is given twice (in one spelling or both) is refused, and so are two mutually exclusive fields: the
intended value is unknown, and a put or delete might use the wrong one. Written by hand because every request passes
here, where `json_format` takes several times as long, and because `json_format` ignores invalid base64.
Unlike in proto3's rules, well-known types such as Timestamp are objects like any other message. Extensions are omitted.
Source: protobuf.dev/programming-guides/json; etcd server/embed/serve.go (UseProtoNames, DiscardUnknown).
"""

from __future__ import annotations

import json
import math
import re
import struct
from binascii import a2b_base64
from collections import Counter
from collections.abc import Callable, Mapping
from decimal import Decimal, InvalidOperation
from typing import Any, Final, cast

import msgspec
from google.protobuf.descriptor import Descriptor, EnumDescriptor, FieldDescriptor
from google.protobuf.message import DecodeError, Message
from google.protobuf.message_factory import GetMessageClass

from trimaran.api import messages
from trimaran.api.descriptors import FILE_SET

#: Maximum nesting of objects. The API only needs transactions within transactions.
DEPTH_MAX: Final = 100
#: Objects, lists and members of one body. Each costs fifty bytes of memory and a microsecond, however short its text
#: is.
VALUES_MAX: Final = 50_000

_F: Final = FieldDescriptor
_RANGES: Final = {
    _F.CPPTYPE_INT64: (-(2**63), 2**63 - 1),
    _F.CPPTYPE_UINT64: (0, 2**64 - 1),
    _F.CPPTYPE_INT32: (-(2**31), 2**31 - 1),
    _F.CPPTYPE_UINT32: (0, 2**32 - 1),
}
_SHORT: Final = (_F.CPPTYPE_INT32, _F.CPPTYPE_UINT32)
#: The largest values that are rounded to a finite number.
_REAL_MAX: Final = {_F.CPPTYPE_FLOAT: 3.4028235e38, _F.CPPTYPE_DOUBLE: 1.7976931348623157e308}
_NOT_FINITE: Final = ("NaN", "Infinity", "-Infinity")
_FLOAT: Final = struct.Struct("<f")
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


#: Not msgspec's, which cannot report a field that appears twice.
_DECODER: Final = json.JSONDecoder(parse_float=_decimal, parse_constant=_refuse_constant, object_pairs_hook=_object)
_encode: Final = msgspec.json.Encoder().encode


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
            except MappingError as inner_error:
                raise MappingError(f"{key}: {inner_error}") from None
        if len(fields) > 1 and self.choices:
            self._check_choices(fields)
        try:
            return self.message(**fields)
        except (ValueError, DecodeError) as error:  # half a surrogate pair in a string, or protobuf's nesting limit
            raise MappingError(f"{self.name}: {error}") from error

    def _check_choices(self, fields: Mapping[str, Any]) -> None:
        made: dict[int, str] = {}
        for name, value in fields.items():
            choice = None if value is None else self.choices.get(name)
            if choice is not None and made.setdefault(choice, name) != name:
                raise MappingError(f"{self.name}: only one of {made[choice]!r} and {name!r} can be set")

    def write(self, message: Message) -> dict[str, Any]:
        """The message as a dictionary for msgspec, which writes bytes as base64."""
        writers = self.writers
        written = {}
        for field, value in message.ListFields():
            known = writers.get(field.number)
            if known is not None:
                written[known[0]] = known[1](value)
        return written

    def encode(self, data: bytes) -> bytes:
        """The JSON text of a message in wire form."""
        return _encode(self.write(self.message.FromString(data)))  # type: ignore[attr-defined]


def dumps(value: Mapping[str, Any]) -> bytes:
    """For texts of any origin: unlike msgspec, `json` also escapes half a surrogate pair."""
    return json.dumps(value, separators=(",", ":")).encode()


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


def _real_reader(largest: float) -> Reader:
    def read(value: Any, _depth: int) -> float:
        if value in _NOT_FINITE:
            return float(value)
        if isinstance(value, str) and _NUMBER.fullmatch(value):
            value = _decimal(value)
        if not isinstance(value, int | Decimal) or isinstance(value, bool):
            raise MappingError(f"expected a number, got {_shown(value)}")
        number = float(Decimal(value))
        if abs(number) > largest:
            raise MappingError(f"{str(value)[:40]} is not between {-largest} and {largest}")
        return number

    return read


def _write_double(value: float) -> float | str:
    return value if math.isfinite(value) else json.dumps(value)


def _write_float(value: float) -> float | str:
    """With the fewest digits that give the same 32 bits: 0.1, not 0.10000000149011612."""
    for digits in range(6, 10):
        short = float(f"{value:.{digits}g}")
        if abs(short) <= _REAL_MAX[_F.CPPTYPE_FLOAT] and _FLOAT.pack(short) == _FLOAT.pack(value):
            return short
    return _write_double(value)


def _enum_reader(enum: EnumDescriptor) -> Reader:
    numbers = {value.name: value.number for value in enum.values}
    read_number = _integer_reader(*_RANGES[_F.CPPTYPE_INT32])

    def read(value: Any, depth: int) -> int | None:
        if isinstance(value, str):
            return numbers.get(value)
        number: int = read_number(value, depth)
        return number

    return read


def _enum_writer(enum: EnumDescriptor) -> Writer:
    # The compiled build checks a result of `get` against the type of the values, even if it is the default.
    names: dict[int, str | int] = {value.number: value.name for value in reversed(list(enum.values))}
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


def _map_reader(key: FieldDescriptor, read: Reader) -> Reader:
    """JSON's keys are strings, also for integers and booleans."""
    read_key, _ = _scalar(key)
    words: dict[str, bool | str] = {"true": True, "false": False} if key.type == _F.TYPE_BOOL else {}

    def read_map(value: Any, depth: int) -> dict[Any, Any]:
        if not isinstance(value, dict):
            raise MappingError(f"expected an object, got {_shown(value)}")
        found = {read_key(words.get(name, name), depth): read(item, depth) for name, item in value.items()}
        if len(found) < len(value):
            raise MappingError("a key appears twice")
        return {name: item for name, item in found.items() if item is not None}

    return read_map


def _map_writer(write: Writer) -> Writer:
    return lambda values: {_map_key(key): write(values[key]) for key in sorted(values)}


def _map_key(key: object) -> str:
    return key if isinstance(key, str) else json.dumps(key)


def _scalar(field: FieldDescriptor) -> tuple[Reader, Writer]:
    kind = field.cpp_type
    if field.enum_type is not None:
        return _enum_reader(field.enum_type), _enum_writer(field.enum_type)
    if kind in _RANGES:
        return _integer_reader(*_RANGES[kind]), _same if kind in _SHORT else str
    if kind in _REAL_MAX:
        return _real_reader(_REAL_MAX[kind]), _write_float if kind == _F.CPPTYPE_FLOAT else _write_double
    plain: Mapping[int, tuple[Reader, Writer]] = {
        _F.TYPE_BYTES: (_read_bytes, _same),
        _F.TYPE_STRING: (_read_text, _same),
        _F.TYPE_BOOL: (_read_bool, _same),
    }
    return plain[field.type]


def _single(field: FieldDescriptor, forms: dict[str, Form]) -> tuple[Reader, Writer]:
    """For one value of the field."""
    if field.message_type is None:
        return _scalar(field)
    inner = _make_form(field.message_type, forms)
    return _message_reader(inner), inner.write


def _is_repeated(field: Any) -> bool:
    """Old releases of protobuf have only `label`, and new ones only `is_repeated`."""
    return bool(field.is_repeated if hasattr(field, "is_repeated") else field.label == field.LABEL_REPEATED)


def _add_field(form: Form, field: FieldDescriptor, forms: dict[str, Form]) -> None:
    inner, repeated = field.message_type, _is_repeated(field)
    if inner is not None and inner.GetOptions().map_entry:
        read, write = _single(inner.fields_by_name["value"], forms)
        read, write = _map_reader(inner.fields_by_name["key"], read), _map_writer(write)
    else:
        read, write = _single(field, forms)
        if inner is not None:
            form.submessages[field.number] = (field.name, forms[inner.full_name], repeated)
        if repeated:
            read, write = _list_reader(read), _list_writer(write)
    if field.containing_oneof is not None and len(field.containing_oneof.fields) > 1:
        form.choices[field.name] = field.containing_oneof.index
    form.readers[field.json_name] = form.readers[field.name] = (field.name, read)
    form.writers[field.number] = (field.name, write)


def _make_form(message: Descriptor, forms: dict[str, Form]) -> Form:
    """`forms` has those made so far for the same descriptor pool. A message may contain its own type."""
    form = forms.get(message.full_name)
    if form is None:
        form = forms[message.full_name] = Form(message.name, GetMessageClass(message))
        for field in message.fields:
            _add_field(form, field, forms)
        if any(field.type == _F.TYPE_GROUP for field in message.fields):
            form.submessages.clear()  # proto2's groups have no length, so the message cannot be written in slices
    return form


def form_of(message: type[Message]) -> Form:
    """A new form for a message class from any descriptor pool."""
    return _make_form(cast(Descriptor, message.DESCRIPTOR), {})


def _api_forms() -> dict[str, Form]:
    own: dict[str, Form] = {}
    etcds: dict[str, Form] = {}
    for file in FILE_SET.file:
        forms = own if file.package == "trimaran" else etcds
        for message in file.message_type if file.package != _NOT_ROUTED else ():
            _make_form(getattr(messages, message.name).DESCRIPTOR, forms)
    # A client of etcd that rejects unknown fields would work until the store's first restore.
    del etcds["etcdserverpb.ResponseHeader"].writers[messages.ResponseHeader.TOKEN_BASE_FIELD_NUMBER]
    return own | etcds


#: gRPC's own health service has no route.
_NOT_ROUTED: Final = "grpc.health.v1"
#: {full name of a message of the API: its form}.
FORMS: Final[Mapping[str, Form]] = _api_forms()

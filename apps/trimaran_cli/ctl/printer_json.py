"""Prints responses as Go's encoding/json does for etcd's messages: names from the .proto, bytes in base64, no zeros.

Fields that only trimaran has (numbers 1001 and up) are omitted too, because tools written for etcd may not know them.
Source: etcd etcdctl/ctlv3/command/printer_json.go; Go encoding/json (what is escaped).
"""

from __future__ import annotations

import json
from base64 import b64encode
from functools import cache
from typing import Any

from google.protobuf.descriptor import Descriptor
from google.protobuf.message import Message

_BEYOND_ETCD = 1001
_ESCAPED = str.maketrans({"<": "\\u003c", ">": "\\u003e", "&": "\\u0026", "\u2028": "\\u2028", "\u2029": "\\u2029"})
#: The union of the operations' responses, a oneof that has no name of its own in JSON.
_UNION = "ResponseOp"


def json_text(value: Any) -> str:
    text = json.dumps(value, separators=(",", ":"), ensure_ascii=False, default=message_value)
    return text.translate(_ESCAPED)


def message_value(message: Message) -> dict[str, Any]:
    descriptor = message.DESCRIPTOR
    present = dict(message.ListFields())
    fields = {name: _value(present[field]) for field, name in _printed_fields(descriptor) if field in present}
    return {"Response": fields} if descriptor.name == _UNION else fields


@cache
def _printed_fields(descriptor: Descriptor) -> list[tuple[Any, str]]:
    """With their names, in the order of the .proto, which is not always that of their numbers."""
    return [(field, field.name) for field in descriptor.fields if field.number < _BEYOND_ETCD]


def _value(value: Any) -> Any:
    if isinstance(value, (int, str, float)):
        return value
    if isinstance(value, bytes):
        return b64encode(value).decode()
    if isinstance(value, Message):
        return message_value(value)
    return [_value(each) for each in value]


def flat(header: Message, **fields: Any) -> dict[str, Any]:
    """The header's fields together with others, as in the Go client's lease responses."""
    return {**message_value(header), **fields}


def in_hex(value: Message) -> dict[str, Any]:
    """With `--hex`, responses about members have hexadecimal IDs."""
    found = message_value(value)
    header = found.get("header", {})
    found["header"] = {
        **header,
        "cluster_id": f"{header.get('cluster_id', 0):x}",
        "member_id": f"{header.get('member_id', 0):x}",
    }
    if "member" in found:
        found["member"] = {**found["member"], "ID": f"{found['member']['ID']:x}"}
    found["members"] = [{**each, "ID": f"{each['ID']:x}"} for each in found.get("members", [])]
    return found

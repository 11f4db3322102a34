"""What `top` and `list` share: calls of the Diagnostics service, and the text for its members, clients and watches."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, TypeVar

from google.protobuf.message import Message

from trimaran.api import messages as pb
from trimaran.api.errors import ApiError, PermissionDenied, StatusCode
from trimaran.api.keyrange import END_OF_KEYS, prefix_range
from trimaran_cli.ctl.columns import Column
from trimaran_cli.ctl.denials import profile_step
from trimaran_cli.ctl.exits import EXIT_ERROR, Failed
from trimaran_cli.ctl.flags import Settings
from trimaran_cli.ctl.printer_keys import key_text, printable
from trimaran_client.client import Client

M = TypeVar("M", bound=Message)


async def diagnose(client: Client, method: str, request: Message, response: type[M]) -> M:
    """Call a Diagnostics method. Raises Failed if it is unsupported, is denied or times out; else ApiError."""
    try:
        data = await client.backend.call(f"/trimaran.Diagnostics/{method}", request.SerializeToString())
    except PermissionDenied as error:
        hint = profile_step(error) or "this command needs admin permission, such as that of the user root"
        raise Failed(error.text, EXIT_ERROR, hint) from error
    except ApiError as error:
        if error.code is StatusCode.DEADLINE_EXCEEDED:
            hint = "this command needs no quorum, but a login or a permission check may: run trimaran doctor"
            raise Failed(error.text, EXIT_ERROR, hint) from error
        if error.code is not StatusCode.UNIMPLEMENTED:
            raise
        raise Failed(
            "the server does not support this command: it is etcd, an older trimaran, or lacks the service diagnostics",
            EXIT_ERROR,
            "trimaran usage and trimaran endpoint status work with every server",
        ) from error
    return response.FromString(data)


def member_names(members: Iterable[pb.AskedMember]) -> dict[int, str]:
    return {each.ID: printable(each.name) or f"{each.ID:x}" for each in members}


def member_name(names: Mapping[int, str], member_id: int) -> str:
    return names.get(member_id, f"{member_id:x}") if member_id else ""


def missing_members(members: Sequence[pb.AskedMember]) -> list[str]:
    """A line for each member whose data the response lacks."""
    names = member_names(members)
    return [f"Member {names[each.ID]} did not report: {printable(each.error)}" for each in members if each.error]


def client_text(address: str | bytes, user: str) -> str:
    return (printable(address) or "(no address)") + (f" ({printable(user)})" if user else "")


def range_text(settings: Settings, key: bytes, range_end: bytes) -> str:
    start = key_text(settings, key)
    if not range_end:
        return start
    if range_end == END_OF_KEYS:
        return "(all keys)" if key in (b"", b"\0") else f"from {start}"
    if range_end == prefix_range(key).end:
        return f"prefix {start}"
    return f"{start} to {key_text(settings, range_end)}"


def watch_columns(settings: Settings, names: Mapping[int, str], heading: str) -> list[Column[pb.WatchInfo]]:
    return [
        Column(heading, lambda each: client_text(each.address, each.user), is_text=True),
        Column("MEMBER", lambda each: member_name(names, each.member_id), is_text=True, is_optional=True),
        Column("LAG", lambda each: f"{each.lag:,}"),
        Column("STATE", _watch_state, is_text=True),
        Column("EVENTS", lambda each: f"{each.events:,}", is_optional=True),
        Column("KEYS", lambda each: range_text(settings, each.key, each.range_end), is_text=True),
    ]


def _watch_state(watch: pb.WatchInfo) -> str:
    return "not reading" if watch.is_blocked else "behind" if watch.lag else "current"


def members_json(members: Iterable[pb.AskedMember]) -> list[dict[str, Any]]:
    return [{"id": f"{each.ID:x}", "name": printable(each.name), "error": printable(each.error)} for each in members]


def record_json(settings: Settings, record: Message, names: Mapping[int, str]) -> dict[str, Any]:
    """A record as JSON, including zeros. IDs are hexadecimal strings, because many parsers round 64-bit numbers."""
    found: dict[str, Any] = {}
    for field in record.DESCRIPTOR.fields:
        value = getattr(record, field.name)
        if field.name == "member_id":
            found |= {"member_id": f"{value:x}" if value else "", "member": member_name(names, value)}
        elif field.name == "ID":
            found["id"] = f"{value:016x}"
        else:
            found[field.name] = _value_json(settings, value)
    return found


def _value_json(settings: Settings, value: Any) -> Any:
    if isinstance(value, int):
        return value
    if isinstance(value, str):
        return printable(value)
    return key_text(settings, value) if isinstance(value, bytes) else [_value_json(settings, each) for each in value]

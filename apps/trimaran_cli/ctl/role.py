"""`trimaran role`: manages roles and their permissions."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import click

from trimaran.api import messages as pb
from trimaran.api.keyrange import END_OF_KEYS, prefix_range
from trimaran_cli.ctl.exits import bad_args
from trimaran_cli.ctl.flags import Settings, command
from trimaran_cli.ctl.grammar import CtlGroup, flag
from trimaran_cli.ctl.printer import Table, show
from trimaran_cli.ctl.ranges import key_bytes
from trimaran_cli.ctl.stored_roles import ask_and_warn

_ROOT = "root"
_KINDS = {"READ": pb.Permission.READ, "WRITE": pb.Permission.WRITE, "READWRITE": pb.Permission.READWRITE}


def _range_flags(function: Callable[..., Any]) -> Callable[..., Any]:
    prefix = flag("--prefix", help="Match all keys that begin with KEY.")
    return prefix(flag("--from-key", help="Match all keys greater than or equal to KEY.")(function))


@click.group(cls=CtlGroup)
def role() -> None:
    """Manage roles."""


@command("add", words="ROLE")
def add(settings: Settings, words: tuple[str, ...]) -> None:
    """Add a role."""
    name = _one(words, "role add command requires role name as its argument")
    response = ask_and_warn(settings, "Auth/RoleAdd", pb.AuthRoleAddRequest(name=name), pb.AuthRoleAddResponse)
    show(settings, response, lambda: [f"Role {name} created"])


@command("delete", words="ROLE")
def delete(settings: Settings, words: tuple[str, ...]) -> None:
    """Delete a role, and revoke it from all users."""
    name = _one(words, "role delete command requires role name as its argument")
    response = ask_and_warn(settings, "Auth/RoleDelete", pb.AuthRoleDeleteRequest(role=name), pb.AuthRoleDeleteResponse)
    show(settings, response, lambda: [f"Role {name} deleted"])


def _one(words: tuple[str, ...], message: str) -> str:
    if len(words) != 1:
        bad_args(message)
    return words[0]


@command("get", words="ROLE")
def get(settings: Settings, words: tuple[str, ...]) -> None:
    """Show the permissions of a role."""
    name = _one(words, "role get command requires role name as its argument")
    response = ask_and_warn(settings, "Auth/RoleGet", pb.AuthRoleGetRequest(role=name), pb.AuthRoleGetResponse)
    show(settings, response, lambda: role_lines(name, response), table=lambda: _table(response))


def role_lines(name: str, response: pb.AuthRoleGetResponse) -> Iterator[bytes]:
    yield f"Role {name}".encode()
    everything = name == _ROOT and not response.perm
    for heading, kinds in (("KV Read:", ("READ", "READWRITE")), ("KV Write:", ("WRITE", "READWRITE"))):
        yield heading.encode()
        if everything:
            yield b"\t[, <open ended>"
        for each in response.perm:
            if pb.Permission.Type.Name(each.permType) in kinds:
                yield b"\t" + _range(each)


def _range(permission: pb.Permission) -> bytes:
    key, end = permission.key, permission.range_end
    if not end:
        return key
    if end == END_OF_KEYS:
        return b"[" + key + b", <open ended>"
    text = b"[" + key + b", " + end + b")"
    return text + b" (prefix " + key + b")" if key and prefix_range(key).end == end else text


def _table(response: pb.AuthRoleGetResponse) -> Table:
    rows = [
        (pb.Permission.Type.Name(each.permType), _range(each).decode(errors="backslashreplace"))
        for each in response.perm
    ]
    return Table(("permission", "keys"), rows)


@command("list")
def list_(settings: Settings, words: tuple[str, ...]) -> None:
    """List the roles."""
    if words:
        bad_args("role list command requires no arguments")
    response = ask_and_warn(settings, "Auth/RoleList", pb.AuthRoleListRequest(), pb.AuthRoleListResponse)
    show(
        settings,
        response,
        lambda: list(response.roles),
        table=lambda: Table(("role",), [(each,) for each in response.roles]),
    )


@command("grant-permission", words="ROLE read|write|readwrite KEY [END_KEY]")
@_range_flags
def grant_permission(settings: Settings, words: tuple[str, ...], prefix: bool, from_key: bool) -> None:
    """Grant a role permission to read or write KEY, or the keys in [KEY, END_KEY)."""
    if len(words) < 3:
        bad_args("role grant command requires role name, permission type, and key [endkey] as its argument")
    kind = words[1].upper()
    if kind not in _KINDS:
        bad_args(f"invalid permission type: {words[1]}")
    key, end = permitted_range(words[2:], prefix=prefix, from_key=from_key)
    permission = pb.Permission(permType=_KINDS[kind], key=key, range_end=end)
    request = pb.AuthRoleGrantPermissionRequest(name=words[0], perm=permission)
    response = ask_and_warn(settings, "Auth/RoleGrantPermission", request, pb.AuthRoleGrantPermissionResponse)
    show(settings, response, lambda: [f"Role {words[0]} updated"])


@command("revoke-permission", words="ROLE KEY [END_KEY]")
@_range_flags
def revoke_permission(settings: Settings, words: tuple[str, ...], prefix: bool, from_key: bool) -> None:
    """Revoke the permission granted for exactly this key or range."""
    if len(words) < 2:
        bad_args("role revoke-permission command requires role name and key [endkey] as its argument")
    key, end = permitted_range(words[1:], prefix=prefix, from_key=from_key)
    request = pb.AuthRoleRevokePermissionRequest(role=words[0], key=key, range_end=end)
    response = ask_and_warn(settings, "Auth/RoleRevokePermission", request, pb.AuthRoleRevokePermissionResponse)
    show(settings, response, lambda: [_revoked(words[0], key_bytes(words[1]), end)])


def _revoked(name: str, key: bytes, end: bytes) -> bytes:
    behind = b" is revoked from role " + name.encode(errors="surrogateescape")
    if not end:
        return b"Permission of key " + key + behind
    if end == END_OF_KEYS:
        return b"Permission of range [" + key + b", <open ended>" + behind
    return b"Permission of range [" + key + b", " + end + b")" + behind


def permitted_range(words: tuple[str, ...], *, prefix: bool, from_key: bool) -> tuple[bytes, bytes]:
    """The key and the end, which is empty for a single key."""
    if prefix and from_key:
        bad_args("--from-key and --prefix flags are mutually exclusive")
    key = key_bytes(words[0])
    if not key:
        return b"\0", END_OF_KEYS if prefix or from_key else b""
    if len(words) > 1:
        if prefix or from_key:
            bad_args(f"unexpected endkey argument with --{'prefix' if prefix else 'from-key'} flag")
        return key, key_bytes(words[1])
    if prefix:
        return key, prefix_range(key).end
    return key, END_OF_KEYS if from_key else b""


for each in (add, delete, get, list_, grant_permission, revoke_permission):
    role.add_command(each)

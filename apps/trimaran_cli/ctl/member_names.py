"""Finds the member that an argument stands for: its name, or its ID in hexadecimal as in etcdctl."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from trimaran.api import messages as pb
from trimaran.api.errors import PermissionDenied
from trimaran_cli.ctl.calls import Caller, members_of
from trimaran_cli.ctl.exits import EXIT_BAD_ARGS, Failed
from trimaran_cli.ctl.printer_keys import printable
from trimaran_cli.ctl.values import parse_member

#: Docker's default host names have 12 hexadecimal digits. A longer number is always an ID, so that a repeated removal
#: never hits a new member that is named after the old one's ID.
_NAME_DIGITS_MAX: Final = 12


async def find_member(client: Caller, word: str) -> int:
    """The ID. Raises Failed for an unknown or ambiguous name; an unknown ID is for the server to reject."""
    try:
        number = parse_member(word)
    except Failed as invalid:
        members = await members_of(client)
        if found := _named(members, word):
            return _only(found, word)
        raise Failed(invalid.message, invalid.exit_code, _known_names(members)) from None
    if len(word) > _NAME_DIGITS_MAX:
        return number
    try:
        members = await members_of(client)
    except PermissionDenied:  # changing a member by its ID does not need the permission to list members
        return number
    found = _named(members, word) | {each.ID for each in members if number == each.ID}
    return _only(found, word) if found else number


def _named(members: Sequence[pb.Member], name: str) -> set[int]:
    return {each.ID for each in members if each.name and each.name == name}


def _only(ids: set[int], word: str) -> int:
    if len(ids) > 1:
        choices = ", ".join(f"{each:016x}" for each in sorted(ids))
        raise Failed(f'"{printable(word)}" matches {len(ids)} members', EXIT_BAD_ARGS, f"use one of the IDs {choices}")
    return next(iter(ids))


def _known_names(members: Sequence[pb.Member]) -> str:
    names = sorted(printable(each.name) if each.name else f"{each.ID:x} (unstarted)" for each in members)
    return f"no member has this name either; the members are {', '.join(names)}"

"""Keeps the notes of a generated page: the rare cases of a setting, command or method, which are written by hand.

A note stands between two marks, at the end of the entry that it belongs to. Only that text survives a regeneration.
"""

from __future__ import annotations

import re

_NOTES = re.compile(r"(?ms)^<!-- notes -->$.*?^<!-- end of notes -->$")
_ENTRY = re.compile(r"(?m)^(?=#{2,} )")


def with_notes(generated: str, committed: str) -> str:
    """Copy the notes of `committed` to the same entries of `generated`. Raises LookupError rather than lose one."""
    if not committed.count("<!-- notes") == committed.count("<!-- end of notes") == len(_NOTES.findall(committed)):
        raise LookupError("a mark for notes is missing, or is not alone on its line")
    entries = _ENTRY.split(generated)
    headings = [entry.partition("\n")[0] for entry in entries]
    for before, notes in zip(_NOTES.split(committed), _NOTES.findall(committed), strict=False):
        heading = _ENTRY.split(before)[-1].partition("\n")[0]
        if headings.count(heading) != 1:
            raise LookupError(f"move the notes under {heading!r}, which is no longer the heading of exactly one entry")
        at = headings.index(heading)
        entries[at] = f"{entries[at].rstrip()}\n\n{notes}\n\n"
    return "".join(entries).rstrip() + "\n"

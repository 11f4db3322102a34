"""Checks a response's header block for the frame layer: its status, and whether it is valid.

Pure. The layer above interprets the fields with its own `parse`.
Source: RFC 9113 sections 8.1, 8.2, 8.3.2.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Generic, NamedTuple

from trimaran_h2.headers import Fields, Head, malformed


class Block(NamedTuple, Generic[Head]):
    """The result for one block: `response_problem` and `trailers_problem` are "" if it is valid as such.

    `status` is 0 if there is none. Shared by all blocks with the same fields.
    """

    head: Head
    status: int
    response_problem: str
    trailers_problem: str


def block_parser(parse: Callable[[Fields], Head]) -> Callable[[Fields], Block[Head]]:
    def read(fields: Fields) -> Block[Head]:
        problem = malformed_response(fields)
        status = 0 if problem else int(fields[0][1])
        return Block(parse(fields), status, problem, malformed(fields))

    return read


def malformed_response(fields: Fields) -> str:
    """The reason why these are not the headers of a valid response, or ""."""
    if not fields or fields[0][0] != b":status":
        return "response without :status"
    status = fields[0][1]
    if len(status) != 3 or not status.isdigit() or status < b"100":
        return "response with an invalid :status"
    return malformed(fields[1:])  # :status is the only pseudo-header, and occurs once

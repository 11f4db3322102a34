"""Validates what authorizers and admission checks return. Their contract suites apply the same rules."""

from __future__ import annotations

from math import inf
from typing import Any, Final

from trimaran.api.errors import ApiError, StatusCode, StatusError, is_valid_status
from trimaran.api.policy import Decision, Delay

#: A reason is sent in a header, and many gRPC clients accept only 8 KiB of headers.
REASON_BYTES_MAX: Final = 2000


def checked_opinion(result: Any) -> Decision | None:
    """An authorizer's result, for tests and for plugins that call others. Raises TypeError if a member would reject it."""
    if result is not None and not _is_decision(result):
        raise TypeError(f"it returned {type(result).__name__}: return allow(reason), deny(reason) or None")
    opinion: Decision | None = result
    return opinion


def _is_decision(value: Any) -> bool:
    if type(value) is not Decision:
        return False
    fields: Any = value  # compiled code would trust the declared types
    return isinstance(fields[0], bool) and isinstance(fields[1], str)


def checked_admission(plugin: str, result: Any) -> ApiError | Delay | None:
    """An admission check's result, with a reason turned into the client's error. Raises TypeError if it is invalid."""
    if result is None:
        return None
    if isinstance(result, str) and result:
        return StatusError(StatusCode.INVALID_ARGUMENT, _short(f"trimaran: rejected by {plugin}: {result}"))
    if isinstance(result, ApiError) and is_valid_status(result):
        text = _short(result.text)
        return (
            result
            if text == result.text and type(result.code) is StatusCode
            else StatusError(StatusCode(result.code), text)
        )
    if type(result) is Delay and 0 <= result[0] < inf:
        return result
    raise TypeError(f"it returned {type(result).__name__}: return None, a reason, an ApiError or a Delay")


def _short(text: str) -> str:
    return text.encode(errors="backslashreplace")[:REASON_BYTES_MAX].decode(errors="ignore")

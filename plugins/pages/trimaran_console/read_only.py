"""The methods that the console's scripts may call if it is read-only. All other calls are refused here.

The page itself offers no writes then, but that alone would not stop a script.
Source: the calls in static/*.js. An RPC that is not in the list is refused, including new ones, unless a
services plugin has declared it `read_only`.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import Final

from trimaran.api.call import Call, Method
from trimaran.api.errors import ApiError, StatusCode, StatusError
from trimaran.api.services import SPECS

READ_ONLY: Final = "the console is read-only: use etcdctl, or set write = true in the [plugins.pages.console] table"
#: Authenticate and AuthStatus are needed to log in, and Revoke to log out.
READS: Final = frozenset(
    f"/etcdserverpb.{name}"
    for name in (
        "KV/Range",
        "Watch/Watch",
        "Lease/LeaseLeases",
        "Lease/LeaseTimeToLive",
        "Cluster/MemberList",
        "Maintenance/Status",
        "Auth/Authenticate",
        "Auth/AuthStatus",
        "Auth/UserList",
        "Auth/UserGet",
        "Auth/RoleList",
        "Auth/RoleGet",
    )
) | {
    "/trimaran.Tokens/Revoke",
    "/trimaran.History/Times",
    "/trimaran.Diagnostics/Top",
    "/trimaran.Diagnostics/Leases",
    "/trimaran.Authorization/CanI",
}
#: This RPC both lists and changes alarms.
ALARM: Final = "/etcdserverpb.Maintenance/Alarm"


def read_only_methods(methods: Mapping[str, Method]) -> Mapping[str, Method]:
    """The same methods, but all except reads refuse every call."""
    return {path: _reading(path, method) for path, method in methods.items()}


def is_read(path: str, message: bytes) -> bool:
    """Whether a read-only console may make this call of a built-in RPC."""
    return path in READS or (path == ALARM and _lists_alarms(message))


def _reading(path: str, method: Method) -> Method:
    if path in READS or method.read_only:
        return method
    return replace(method, start=partial(_start, method))


def _start(method: Method, call: Call, message: bytes = b"") -> Refused | None:
    """Allows Alarm requests that list alarms. The member records the denials, if it has observers."""
    if is_read(method.path, message):
        method.start(call, message)
        return None
    if method.deny is None:
        return refuse(call)
    method.deny(call, message, StatusError(StatusCode.PERMISSION_DENIED, READ_ONLY), "console")
    return Refused()


def _lists_alarms(message: bytes) -> bool:
    try:
        return SPECS[ALARM].only_reads(message)
    except ApiError:
        return True  # the member refuses it as malformed


class Refused:
    """The handler of a refused stream."""

    def on_message(self, message: bytes) -> None:
        """Ignored: the call is over."""

    def on_half_close(self) -> None:
        """Ignored: the call is over."""


def refuse(call: Call, _message: bytes = b"") -> Refused:
    call.fail(int(StatusCode.PERMISSION_DENIED), READ_ONLY)
    return Refused()

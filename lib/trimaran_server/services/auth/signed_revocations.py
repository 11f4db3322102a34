"""The entries for revoked JSON Web Tokens among a member's revocations, which map digests to users. Pure.

No plugin can forget such a token, so its entries must stay until it has expired. They have that time before the user.
Source: RFC 7519, 4.1.4 (`exp`).
"""

from __future__ import annotations

import json
from base64 import urlsafe_b64decode
from math import ceil
from typing import Final

from trimaran.api.policy import TASK_PREFIX
from trimaran.member.access.callers import token_digests

#: No token belongs to a user with such a name.
_UNTIL: Final = f"{TASK_PREFIX}until "
#: The longest time for which the plugins accept a token after its `exp`, to allow for skewed clocks.
_LEEWAY_S_MAX: Final = 300
ENTRIES_PER_TOKEN: Final = 2


def entries_of(token: str, user: str) -> dict[str, str] | None:
    """For a token that was verified. None if it does not state when it expires."""
    try:
        _header, payload, _signature = token.split(".")
        expires_s = ceil(json.loads(urlsafe_b64decode(payload + "=="))["exp"])
    except (ValueError, TypeError, KeyError, OverflowError):  # a plugin's own format
        return None
    return dict.fromkeys(token_digests(token), f"{_UNTIL}{expires_s + _LEEWAY_S_MAX} {user}")


def is_signed(owner: str) -> bool:
    return owner.startswith(_UNTIL)


def user_of(owner: str) -> str:
    """For the entry of a signed token."""
    return owner.removeprefix(_UNTIL).partition(" ")[2]


def has_expired(owner: str, unix_s: float) -> bool:
    return is_signed(owner) and int(owner.removeprefix(_UNTIL).partition(" ")[0]) < unix_s

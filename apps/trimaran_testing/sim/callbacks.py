"""An authorizer and an admission check that run on threads, as an embedder's functions do by default.

They only object to keys that no client writes, except an operator by mistake (administration.py).
"""

from __future__ import annotations

from typing import Final

from trimaran.api.policy import Action, AdmissionCheck, Authorizer, Decision, Delay, Principal, Request, deny

#: Keys under this prefix are checked. The plugin `limits` allows values up to this size there.
CHECKED_PREFIX, VALUE_BYTES_MAX = "qq/", 64
DENIED_KEY: Final = b"qq/denied"
REJECTED_KEY: Final = b"qq/rejected"
_DELAY: Final = Delay(0.1)


def authorizer() -> Authorizer:
    def authorize(_principal: Principal, action: Action) -> Decision | None:
        return deny("the key is reserved") if action.key == DENIED_KEY else None

    return Authorizer(authorize, cache_s=1.0)


def admission_check() -> AdmissionCheck:
    """Every other call delays its request."""
    calls = 0

    def admit(request: Request) -> str | Delay | None:
        nonlocal calls
        calls += 1
        if calls % 2:
            return _DELAY
        return "the key is reserved" if any(put.key == REJECTED_KEY for put in request.puts) else None

    return AdmissionCheck(admit, prefixes=[CHECKED_PREFIX.encode()])

"""The contents of a token: its user, auth revision, stamp, and time of validity.

Pure. Reads the payload after its signature was verified, but still checks everything: other programs may use the same
keys and write anything.
Invariant: any input gives claims or None.
Source: etcd server/auth/jwt.go (`username`, `revision`, `exp`); RFC 7519, 4.1 (`aud`, `exp`, `nbf`).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple, TypeGuard

from trimaran.hooks.auth import Bearer
from trimaran_jwt.compact import read_object

#: The name of the claim.
STAMP = "trimaran_stamp"
#: Up to this value, seconds are exact in a float. Later dates are invalid.
_TIME_MAX_S = float(1 << 53)
_REVISION_MAX = (1 << 63) - 1


class Claims(NamedTuple):
    """Times are in seconds since 1970."""

    bearer: Bearer
    expires_s: float
    not_before_s: float
    groups: frozenset[str] = frozenset()
    #: See hooks.auth.StampedTokens. None in the tokens of etcd, and of releases up to 0.4.
    stamp: object = None

    def valid_at(self, time_s: float, leeway_s: float) -> bool:
        return self.not_before_s - leeway_s <= time_s < self.expires_s + leeway_s


def write(bearer: Bearer, issued_s: float, ttl_s: float) -> Mapping[str, Any]:
    return {
        "username": bearer.user,
        "revision": bearer.auth_revision,
        "iat": int(issued_s),
        "exp": int(issued_s + ttl_s),
    }


def read(payload: bytes, audience: str) -> Claims | None:
    """Also None for a token that never expires, unlike in etcd: such a token could never be revoked."""
    claims = read_object(payload)
    if claims is None or not is_for(claims.get("aud"), audience):
        return None
    user, revision = claims.get("username"), _whole(claims.get("revision"))
    if not is_name(user) or revision is None:
        return None
    found = valid(Bearer(user, revision), claims)
    return found and found._replace(stamp=claims.get(STAMP))


def valid(bearer: Bearer, claims: Mapping[str, Any]) -> Claims | None:
    """None if `exp` is missing, or if `exp` or `nbf` is not a valid time."""
    expires_s, not_before_s = _time(claims.get("exp")), _time(claims.get("nbf", 0))
    if expires_s is None or not_before_s is None:
        return None
    return Claims(bearer, expires_s, not_before_s)


def is_for(claimed: object, audience: str) -> bool:
    if not audience:
        return claimed is None
    return claimed == audience or (isinstance(claimed, list) and audience in claimed)


def is_name(user: object) -> TypeGuard[str]:
    """JSON can contain half of a surrogate pair, which no user name has."""
    try:
        return isinstance(user, str) and bool(user.encode())
    except UnicodeEncodeError:
        return False


def _whole(value: object) -> int | None:
    """Accepts floats such as 7.0 too, because Go's JSON does not distinguish them from integers."""
    if isinstance(value, bool) or not isinstance(value, (int, float)):
        return None
    return int(value) if 0 <= value <= _REVISION_MAX and value == int(value) else None


def _time(value: object) -> float | None:
    if isinstance(value, bool) or not isinstance(value, (int, float)):
        return None
    return float(value) if 0 <= value <= _TIME_MAX_S else None

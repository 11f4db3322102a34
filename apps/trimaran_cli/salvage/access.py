"""Decides what becomes of the users and roles. It fails closed.

A changed byte can widen a permission, and a lost entry may have revoked one or enabled auth. So whatever is known to be
damaged is never kept, and whatever cannot be verified is kept only if the operator says so.
"""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Callable
from typing import Final, NamedTuple

from google.protobuf.message import DecodeError

from trimaran.api import messages as pb
from trimaran.mvcc.batch import WriteBatch
from trimaran.state import auth
from trimaran.state.auth import ROOT, AuthState
from trimaran.state.entry import Kind
from trimaran_cli.salvage.buckets import AUTH_BUCKETS, Buckets
from trimaran_cli.salvage.report import DAMAGE, Report, SalvageError

#: Added to the auth revision when the users are replaced, so that it is above that of every old token.
_REVISION_BUMP: Final = 1 << 32
_RESET_ADVICE: Final = "--root-password-file FILE to enable auth with root as the only user"

AuthPairs = dict[str, dict[bytes, bytes]]


class AccessChoice(NamedTuple):
    """What to do if the users and roles do not verify. `hash_root_password` is called only then."""

    hash_root_password: Callable[[], bytes] | None = None
    accepts_unverified: bool = False


def readable_auth(buckets: Buckets) -> AuthPairs | None:
    """None if the users and roles are known to be damaged."""
    pairs = {name: buckets.pairs[name] for name in AUTH_BUCKETS}
    try:
        faults = list(_loaded(pairs).faults())
    except (*DAMAGE, DecodeError):
        return None
    return None if faults or not buckets.damaged.isdisjoint(AUTH_BUCKETS) else pairs


def is_verifiably_off(buckets: Buckets) -> bool:
    return auth.BUCKET in buckets.verified and buckets.pairs[auth.BUCKET].get(auth.ENABLED_KEY) != b"\1"


def _loaded(pairs: AuthPairs) -> AuthState:
    state = AuthState()
    state.load(*(pairs.get(name, {}).items() for name in AUTH_BUCKETS))
    return state


def without_users(buckets: Buckets) -> AuthPairs:
    """Auth is off, and has a revision that no old token has."""
    stored = buckets.pairs[auth.BUCKET].get(auth.REVISION_KEY, b"") if auth.BUCKET in buckets.verified else b""
    revision = (int.from_bytes(stored) + _REVISION_BUMP).to_bytes(8)
    return {auth.BUCKET: {auth.REVISION_KEY: revision}, auth.USERS_BUCKET: {}, auth.ROLES_BUCKET: {}}


def decide(found: AuthPairs, doubt: str, choice: AccessChoice, report: Report, *, is_damaged: bool) -> AuthPairs:
    """The buckets to use instead of `found`, which `doubt` is about. Raises SalvageError if the operator must choose."""
    if choice.hash_root_password is not None:
        report.changes.append(f"{doubt}: all users and roles were removed, and auth is on with root as the only user")
        return _only_root(_loaded(found).revision + _REVISION_BUMP, choice.hash_root_password())
    if is_damaged:
        raise SalvageError(f"{doubt}. Pass {_RESET_ADVICE}")
    state = _loaded(found)
    summary = state.summary() + ("" if state.enabled else "; auth may have been on, but now anyone gets full access")
    if not choice.accepts_unverified:
        raise SalvageError(
            f"{doubt}. Pass --accept-unverified-auth to keep what was found (auth is {summary}), or {_RESET_ADVICE}"
        )
    report.changes.append(f"{doubt}: check the users and roles, which were kept as found (auth is {summary})")
    return found


def _only_root(revision: int, hashed: bytes) -> AuthPairs:
    state, batch = AuthState(), WriteBatch()
    state.revision = revision
    for kind, request in (
        (Kind.USER_ADD, pb.AuthUserAddRequest(name=ROOT, hashedPassword=b64encode(hashed).decode())),
        (Kind.ROLE_ADD, pb.AuthRoleAddRequest(name=ROOT)),
        (Kind.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user=ROOT, role=ROOT)),
        (Kind.AUTH_ENABLE, pb.AuthEnableRequest()),
    ):
        state.apply(kind, request.SerializeToString(), batch)
    return {name: {key: value for key, value in batch.pairs[name].items() if value} for name in AUTH_BUCKETS}

"""Every RPC, called without a token, with a bad token, and by a user without roles, a reader, a writer and root."""

from __future__ import annotations

from typing import Any

import pytest

from tests.member.access_table import (
    DENIED,
    EMPTY,
    ID,
    KV,
    LEASE,
    SERVED,
    TABLE,
    TOKEN,
)
from tests.member.auth_fakes import Guarded
from tests.member.plain import PlainCall
from trimaran.api import messages as pb
from trimaran.api.errors import ERRORS
from trimaran.api.services import RPCS
from trimaran.member.auth import ACCESS

CALLERS = ("auth off", "no token", "bad token", "idle", "reader", "writer", "both", "root")


def found(call: PlainCall) -> str:
    """The error, if the call was refused for missing permission."""
    text = call.status[1] if call.status is not None else ""
    for message in call.messages if call.path.endswith("Watch/Watch") else ():
        text = message.cancel_reason.rpartition("desc = ")[2]
    error = ERRORS.get(text)
    name = error.__name__ if error is not None else ""
    return name if name in (EMPTY, TOKEN, DENIED) else SERVED


def asked(guarded: Guarded, caller: str, path: str, request: Any) -> str:
    plain = guarded.plain
    plain.call(LEASE + "LeaseGrant", pb.LeaseGrantRequest(ID=ID, TTL=1000))
    plain.call(KV + "Put", pb.PutRequest(key=b"k", lease=ID))
    if caller != "auth off":
        guarded.enable()
    metadata = guarded.metadata(caller if caller not in CALLERS[:3] else "")
    if caller == "bad token":
        metadata = {"token": "reader@1000"}
    if RPCS[path].client_streaming:
        call, handler = plain.stream(path, metadata)
        if call.status is None:
            handler.on_message(request.SerializeToString())
    else:
        call = plain.start(path, request, metadata)
    plain.settle()
    return found(call)


@pytest.mark.parametrize(
    ("path", "request_", "expected"), TABLE, ids=[f"{path.split('/')[-1]}-{n}" for n, (path, _, _) in enumerate(TABLE)]
)
def test_rpc_requires_the_expected_access(path: str, request_: Any, expected: tuple[str, ...]) -> None:
    answers = tuple(asked(Guarded(), caller, path, request_) for caller in CALLERS)
    assert dict(zip(CALLERS, answers, strict=True)) == dict(zip(CALLERS, expected, strict=True))


def test_no_rpc_is_missing() -> None:
    """Each new RPC needs a row in this table with the permission that it requires."""
    assert {path for path, _, _ in TABLE} == set(RPCS)
    assert set(ACCESS) == {path for path in RPCS if path.startswith("/etcdserverpb.")}

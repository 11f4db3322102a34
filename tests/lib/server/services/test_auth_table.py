"""Every RPC, called without a token, with a bad token, and by a user without roles, a reader, a writer and root."""

from __future__ import annotations

from typing import Any

import pytest

from tests.kernel.member.auth_fakes import Guarded
from tests.lib.server.services.access_table import (
    CALLERS,
    TABLE,
    asked,
)
from trimaran.api.services import RPCS, SPECS


@pytest.mark.parametrize(
    ("path", "request_", "expected"), TABLE, ids=[f"{path.split('/')[-1]}-{n}" for n, (path, _, _) in enumerate(TABLE)]
)
def test_rpc_requires_the_expected_access(path: str, request_: Any, expected: tuple[str, ...]) -> None:
    answers = tuple(asked(Guarded(), caller, path, request_) for caller in CALLERS)
    assert dict(zip(CALLERS, answers, strict=True)) == dict(zip(CALLERS, expected, strict=True))


def test_no_rpc_is_missing() -> None:
    """Each new RPC needs a row in this table with the permission that it requires."""
    assert {path for path, _, _ in TABLE} == set(RPCS)
    assert set(SPECS) == set(RPCS)

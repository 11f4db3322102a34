"""Secrets in files that Windows has saved."""

from io import BytesIO

import pytest

from trimaran_cli.salvage import _password
from trimaran_jwt.ed25519 import Ed25519

pytestmark = pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])


def test_the_mark_is_not_part_of_the_root_password(encoding):
    assert _password(BytesIO("\ufeffsecret\r\nmore".encode(encoding))) == b"secret"


def test_a_hexadecimal_key_may_follow_a_mark(encoding):
    assert Ed25519().public(f"\ufeff{'ab' * 32}\r\n".encode(encoding)).identity == b"\xab" * 32

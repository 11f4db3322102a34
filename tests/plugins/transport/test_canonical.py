"""Peer URLs as an operator writes them, and the transport that each selects."""

from __future__ import annotations

import pytest

from trimaran.hooks.transport import canonical, scheme_of

KEY = "ab" * 32


@pytest.mark.parametrize(
    ("written", "meant", "scheme"),
    [
        ("http://h:1", "tcp://h:1", "tcp"),
        ("https://h:1", "tls://h:1", "tls"),
        ("tcp://h:1", "tcp://h:1", "tcp"),
        (f"nacl://{KEY}@h:1", f"nacl://{KEY}@h:1", "nacl"),
        (f"http://{KEY}@h:1", f"nacl://{KEY}@h:1", "nacl"),
        (f"https://{KEY}@h:1", f"nacl://{KEY}@h:1", "nacl"),
        ("mine://h:1", "mine://h:1", "mine"),
        ("h:1", "h:1", ""),
    ],
)
def test_etcds_schemes_name_transports(written: str, meant: str, scheme: str) -> None:
    """With a key in the URL, etcd's schemes mean the encrypted transport, so that no link is unencrypted by mistake."""
    assert (canonical(written), scheme_of(written)) == (meant, scheme)

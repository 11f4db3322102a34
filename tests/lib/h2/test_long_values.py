"""A value that is too long for HPACK's table, such as a large token, is repeated in every request."""

import hpack
import pytest

from trimaran_h2 import headers


@pytest.mark.source
def test_a_repeated_long_value_is_decoded_once(monkeypatch):
    decoded = []
    decode = headers.decode_huffman
    monkeypatch.setattr(headers, "decode_huffman", lambda text: decoded.append(len(text)) or decode(text))
    encoder, decoder = hpack.Encoder(), headers.HeaderDecoder(dict, 65_536)
    for number, token in enumerate([b"a" * 11_000] * 3 + [b"a" * 10_999 + b"c"] * 3):
        block = encoder.encode([(b"token", token), (b"grpc-timeout", b"%dm" % number)])
        assert decoder.decode(block) == ({b"token": token}, f"{number}m")
    assert sum(size > 1000 for size in decoded) == 2

"""What the client encodes by hand equals what protobuf would produce."""

from __future__ import annotations

from array import array

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from trimaran.api.put import parse_put
from trimaran.state.cost import KV_OVERHEAD, put_cost
from trimaran_client import Put, Txn
from trimaran_client.data.wire import plain_put, put_request, txn_request


@given(st.one_of(st.text(min_size=1), st.binary(min_size=1)), st.binary(min_size=1))
@example("k" * 127, b"v" * 127)
@example("k" * 128, b"v" * 128)
@example("k" * 20_000, b"v" * 3_000_000)
def test_plain_put_encoding_and_size_match_protobuf_and_the_quota(key: str | bytes, value: bytes) -> None:
    request = put_request(Put(key, value))
    body = request.SerializeToString()
    assert plain_put(Put(key, value)) == (body, put_cost(parse_put(body)) - KV_OVERHEAD)


def test_put_with_options_goes_through_the_service() -> None:
    """The service checks each of these: an empty key or value, a lease, `prev_kv`, and a value or a lease to keep."""
    for put in (
        Put("", b"v"),
        Put("k", b""),
        Put("k", b"v", lease=7),
        Put("k", b"v", prev_kv=True),
        Put("k", b"v", keep_value=True),
        Put("k", b"v", keep_lease=True),
        Put("k", memoryview(array("I", [1]))),  # type: ignore[arg-type]  # its length is not its number of bytes
    ):
        assert plain_put(put) is None, put


def test_put_instead_of_a_list_of_operations_is_reported() -> None:
    """A Put is a tuple, so its fields would be taken for the operations."""
    with pytest.raises(TypeError, match="'key' is not an operation: pass a Put, Get, Delete or Txn, or a list of them"):
        txn_request(Txn(success=Put("key", b"value")))  # type: ignore[arg-type]

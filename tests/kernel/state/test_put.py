"""trimaran's own parser of PutRequest gives the same result as protobuf, for any bytes."""

from __future__ import annotations

from google.protobuf.message import DecodeError
from hypothesis import example, given
from hypothesis import strategies as st

from trimaran.api import messages as pb
from trimaran.api.put import PutFields, encode_put, parse_put
from trimaran.api.wire import varint

_FIELDS = ("key", "value", "lease", "prev_kv", "ignore_value", "ignore_lease")


def _fields(request: PutFields | pb.PutRequest) -> tuple[object, ...]:
    return tuple(getattr(request, name) for name in _FIELDS)


_PIECES = st.one_of(
    st.binary(max_size=4),
    st.sampled_from([b"\x0a", b"\x12", b"\x18", b"\x20\x01", b"\x80", b"\x80\x80\x80\x00", b"\x0a\x01k\x12\x01v"]),
    st.binary(max_size=300).map(lambda data: b"\x0a" + varint(len(data)) + data),
    st.binary(max_size=300).map(lambda data: b"\x12" + varint(len(data)) + data),
)


@given(st.lists(_PIECES, max_size=6).map(b"".join))
@example(b"")
@example(b"\x0a")
@example(b"\x0a\x01k\x12")
@example(b"\x0a\x01k\x12\x05v")
@example(b"\x0a\x81\x00k\x12\x81\x80\x00v")  # a varint longer than necessary
@example(b"\x0a\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01k")
def test_any_bytes_are_read_as_protobuf_reads_them(data: bytes) -> None:
    try:
        expected = _fields(pb.PutRequest.FromString(data))
    except DecodeError:
        expected = ()
    try:
        found = _fields(parse_put(data))
    except DecodeError:
        found = ()
    assert found == expected


@given(st.binary(min_size=1, max_size=400), st.binary(min_size=1, max_size=400))
@example(b"k" * 16_384, b"v" * 2_097_152)
def test_hand_written_encoding_matches_protobuf(key: bytes, value: bytes) -> None:
    data = encode_put(key, value)
    assert data == pb.PutRequest(key=key, value=value).SerializeToString()
    assert (parse_put(data).key, parse_put(data).value) == (key, value)

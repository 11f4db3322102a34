"""Messages as JSON: random messages compared with protobuf's own mapping; and large ones in slices."""

from __future__ import annotations

import json
from typing import Any

import pytest
from google.protobuf import json_format
from google.protobuf.message import Message
from hypothesis import given
from hypothesis import strategies as st

from trimaran.api.messages import (
    AuthRoleGetResponse,
    KeyValue,
    LeaseLeasesResponse,
    LeaseStatus,
    Permission,
    RangeRequest,
    RangeResponse,
    ResponseHeader,
    ResponseOp,
    TxnRequest,
    TxnResponse,
    WatchRequest,
    WatchResponse,
)
from trimaran_etcd.gateway.documents import Documents
from trimaran_etcd.gateway.mapping import DEPTH_MAX, FORMS, VALUES_MAX, Form, MappingError, parse
from trimaran_etcd.gateway.slices import SLICE_BYTES, write_slices


def form(message: type[Message]) -> Form:
    return FORMS[message.DESCRIPTOR.full_name]


def theirs(message: Message) -> Any:
    return json.loads(json_format.MessageToJson(message, preserving_proto_field_name=True))


int64s = st.integers(-(2**63), 2**63 - 1)
uint64s = st.integers(0, 2**64 - 1)
blobs = st.binary(max_size=20)
headers = st.builds(ResponseHeader, cluster_id=uint64s, member_id=uint64s, revision=int64s, raft_term=uint64s)
key_values = st.builds(
    KeyValue, key=blobs, value=blobs, lease=int64s, version=int64s, create_revision=int64s, mod_revision=int64s
)
ranges = st.builds(
    RangeResponse, header=st.none() | headers, kvs=st.lists(key_values, max_size=4), more=st.booleans(), count=int64s
)
responses = st.builds(
    TxnResponse,
    header=st.none() | headers,
    succeeded=st.booleans(),
    responses=st.lists(st.builds(ResponseOp, response_range=ranges), max_size=3),
)
requests = st.builds(
    RangeRequest,
    key=blobs,
    range_end=blobs,
    limit=int64s,
    sort_order=st.integers(0, 2),
    sort_target=st.integers(0, 4),
    serializable=st.booleans(),
)


@given(st.one_of(ranges, responses, requests))
def test_output_matches_protobufs_json_mapping(message: Message) -> None:
    assert json.loads(form(type(message)).encode(message.SerializeToString())) == theirs(message)


@given(st.one_of(ranges, responses, requests), st.booleans())
def test_output_round_trips_with_either_field_name_style(message: Message, camel: bool) -> None:
    text = json_format.MessageToJson(message, preserving_proto_field_name=not camel)
    assert form(type(message)).read(parse(text.encode())) == message


names = st.sampled_from(["key", "limit", "compare", "success", "createRequest", "x", "request_range", "target"])
scalars = st.none() | st.booleans() | st.integers() | st.text() | st.floats(allow_nan=False)


@given(st.recursive(scalars, lambda inner: st.lists(inner) | st.dictionaries(names, inner)))
def test_arbitrary_json_is_parsed_or_refused(value: Any) -> None:
    for message in (RangeRequest, TxnRequest, WatchRequest):
        try:
            form(message).read(value)
        except MappingError:
            continue


@given(st.binary(max_size=200))
def test_arbitrary_bytes_are_parsed_or_refused(data: bytes) -> None:
    try:
        parse(data)
    except MappingError:
        pass
    documents = Documents()
    documents.add(data)
    try:
        while documents.take() is not None:
            pass
    except MappingError:
        pass


@pytest.mark.parametrize(
    ("key", "read_bytes"),
    [("YQ==", b"a"), ("YQ", b"a"), ("_-8=", b"\xff\xef"), ("/+8", b"\xff\xef"), ("YW\nE=", b"aa"), ("", b"")],
)
def test_every_base64_variant_is_accepted(key: str, read_bytes: bytes) -> None:
    """protobuf's JSON mapping: both alphabets, with or without padding; also with line breaks, as from `base64`."""
    assert form(RangeRequest).read({"key": key}) == RangeRequest(key=read_bytes)


@pytest.mark.parametrize("key", ["!", "Y", "YQ=a", "é", "YQ YQ", 5, [], {}, True])
def test_invalid_base64_is_refused(key: object) -> None:
    with pytest.raises(MappingError, match="key: "):
        form(RangeRequest).read({"key": key})


@pytest.mark.parametrize(
    ("request_type", "body", "said"),
    [
        ("DeleteRangeRequest", b'{"key":"YQ==","range_end":"Yg==","rangeEnd":"AA=="}', "'range_end' appears twice"),
        ("PutRequest", b'{"key":"YQ==","key":"Yg=="}', "'key' appears twice"),
        (
            "TxnRequest",
            b'{"compare":[{"target":"VERSION","version":"0","value":"Yg=="}]}',
            "only one of 'version' and 'value'",
        ),
        ("TxnRequest", b'{"success":[{"requestPut":{},"request_range":{}}]}', "'request_put' and 'request_range'"),
    ],
)
def test_ambiguous_input_is_refused(request_type: str, body: bytes, said: str) -> None:
    with pytest.raises(MappingError, match=said):
        FORMS[f"etcdserverpb.{request_type}"].read(parse(body))


def test_a_lone_surrogate_is_refused() -> None:
    with pytest.raises(MappingError):
        form(AuthRoleGetResponse).read({"perm": [{"permType": "READ"}], "header": 5})
    with pytest.raises(MappingError):
        FORMS["etcdserverpb.AuthUserAddRequest"].read(parse(b'{"name":"\\ud800"}'))


def test_enums_have_names_and_numbers() -> None:
    for value, number in (("WRITE", 1), (1, 1), ("NOSUCH", 0), ("1", 0)):
        assert form(Permission).read({"permType": value}) == Permission(permType=number)
    assert json.loads(form(Permission).encode(b"\x08\x09")) == {"permType": 9}


def test_depth_and_number_of_values_are_bounded() -> None:
    nested: dict[str, Any] = {}
    for _ in range(DEPTH_MAX):
        nested = {"success": [{"request_txn": nested}]}
    with pytest.raises(MappingError, match="deep"):
        form(TxnRequest).read(nested)
    with pytest.raises(MappingError, match="more than"):
        parse(b"[" + b"1," * (VALUES_MAX + 1) + b"1]")
    with pytest.raises(MappingError):
        parse(b"[" * 90_000)
    with pytest.raises(MappingError):
        parse(b'{"limit":' + b"9" * 5000 + b"}")


@given(st.lists(st.dictionaries(st.text(), st.text() | st.integers())), st.integers(1, 9))
def test_objects_are_extracted_however_the_body_is_split(objects: list[dict[str, Any]], step: int) -> None:
    body = "\n ".join(json.dumps(value, ensure_ascii=False) for value in objects).encode()
    documents = Documents()
    found = []
    for at in range(0, len(body), step):
        documents.add(body[at : at + step])
        while (document := documents.take()) is not None:
            found.append(json.loads(document))
    assert found == objects
    assert documents.held == 0


def big_range(keys: int, value_bytes: int = 10) -> RangeResponse:
    kvs = [KeyValue(key=b"%08d" % at, value=b"v" * value_bytes, mod_revision=at + 1) for at in range(keys)]
    return RangeResponse(header=ResponseHeader(revision=7), kvs=kvs, more=True, count=keys)


@pytest.mark.parametrize(
    "message",
    [
        big_range(10_000),
        big_range(3, 3 * SLICE_BYTES),
        RangeResponse(kvs=[KeyValue(key=b"k", value=b"v" * 200_000)]),
        TxnResponse(
            responses=[ResponseOp(response_range=big_range(5000)), ResponseOp(response_txn=TxnResponse(succeeded=True))]
            * 2,
            succeeded=True,
        ),
        LeaseLeasesResponse(leases=[LeaseStatus(ID=at) for at in range(1, 30_000)]),
        WatchResponse(cancel_reason="x" * 100_000),
        WatchResponse(header=ResponseHeader(), cancel_reason="x" * 100_000),
        big_range(0),
    ],
)
def test_sliced_output_equals_unsliced_output(message: Message) -> None:
    pieces: list[bytes] = []
    turns = 0
    longest = 0
    for _ in write_slices(form(type(message)), message.SerializeToString(), pieces.append):
        turns += 1
        longest = max(longest, len(pieces[-1]) if pieces else 0)
    assert json.loads(b"".join(pieces)) == theirs(message)
    if isinstance(message, RangeResponse) and len(message.kvs) == 10_000:
        assert turns >= message.ByteSize() // SLICE_BYTES
        assert longest <= 10 * SLICE_BYTES


def test_null_is_not_a_message() -> None:
    with pytest.raises(MappingError, match="expected an object, got null"):
        form(RangeRequest).read(parse(b"null"))

"""Requests refused before the log. Source: etcd server/etcdserver/api/v3rpc/key.go and its test table."""

from __future__ import annotations

import itertools
from collections.abc import Callable

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.kernel.state import parsed
from trimaran.api import checks
from trimaran.api import messages as pb
from trimaran.api.errors import (
    ApiError,
    DuplicateKey,
    EmptyKey,
    InvalidSortOption,
    KeyNotFound,
    LeaseProvided,
    MemberBadURLs,
    RangeStreamFiltered,
    RangeStreamSorted,
    TooManyOps,
    ValueProvided,
)


def put(key: bytes) -> pb.RequestOp:
    return pb.RequestOp(request_put=pb.PutRequest(key=key))


def delete(key: bytes, end: bytes = b"") -> pb.RequestOp:
    return pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key, range_end=end))


def get(key: bytes) -> pb.RequestOp:
    return pb.RequestOp(request_range=pb.RangeRequest(key=key))


def nested(success: list[pb.RequestOp], failure: list[pb.RequestOp] | None = None) -> pb.RequestOp:
    return pb.RequestOp(request_txn=pb.TxnRequest(success=success, failure=failure or []))


def error_of(check: Callable[[], None]) -> type[ApiError] | None:
    try:
        check()
    except ApiError as error:
        return type(error)
    return None


@pytest.mark.parametrize(
    ("request_", "error"),
    [
        (pb.RangeRequest(), EmptyKey),
        (pb.RangeRequest(key=b"k"), None),
        (pb.RangeRequest(key=b"k", sort_order=3), InvalidSortOption),
        (pb.RangeRequest(key=b"k", sort_order=-1), InvalidSortOption),
        (pb.RangeRequest(key=b"k", sort_target=5), InvalidSortOption),
        (pb.RangeRequest(key=b"k", sort_order=2, sort_target=4), None),
    ],
)
def test_range_needs_a_key_and_a_known_order(request_: pb.RangeRequest, error: type[ApiError] | None) -> None:
    assert error_of(lambda: checks.check_range(parsed.range_(request_))) is error


@pytest.mark.parametrize(
    ("request_", "error"),
    [
        (pb.RangeRequest(), EmptyKey),
        (pb.RangeRequest(key=b"k", sort_order=1, sort_target=0), None),
        (pb.RangeRequest(key=b"k", sort_order=0, sort_target=3), None),
        (pb.RangeRequest(key=b"k", sort_order=2), RangeStreamSorted),
        (pb.RangeRequest(key=b"k", sort_order=1, sort_target=1), RangeStreamSorted),
        (pb.RangeRequest(key=b"k", min_mod_revision=1), RangeStreamFiltered),
        (pb.RangeRequest(key=b"k", max_create_revision=1), RangeStreamFiltered),
    ],
)
def test_range_stream_takes_neither_sort_nor_filter(request_: pb.RangeRequest, error: type[ApiError] | None) -> None:
    assert error_of(lambda: checks.check_range_stream(parsed.range_(request_))) is error


@pytest.mark.parametrize(
    ("request_", "error"),
    [
        (pb.PutRequest(value=b"v"), EmptyKey),
        (pb.PutRequest(key=b"k", value=b"v", ignore_value=True), ValueProvided),
        (pb.PutRequest(key=b"k", ignore_value=True), None),
        (pb.PutRequest(key=b"k", lease=5, ignore_lease=True), LeaseProvided),
        (pb.PutRequest(key=b"k", value=b"v", lease=-5), None),
    ],
)
def test_put_must_not_set_fields_that_it_ignores(request_: pb.PutRequest, error: type[ApiError] | None) -> None:
    assert error_of(lambda: checks.check_put(parsed.put(request_))) is error


def test_delete_needs_a_key() -> None:
    assert error_of(lambda: checks.check_delete_range(pb.DeleteRangeRequest(range_end=b"x"))) is EmptyKey


@pytest.mark.parametrize(
    ("txn", "error"),
    [
        (pb.TxnRequest(), None),
        (pb.TxnRequest(compare=[pb.Compare()]), EmptyKey),
        (pb.TxnRequest(success=[pb.RequestOp()]), KeyNotFound),
        (pb.TxnRequest(failure=[get(b"")]), EmptyKey),
        (pb.TxnRequest(success=[put(b"")]), EmptyKey),
        (pb.TxnRequest(success=[delete(b"")]), EmptyKey),
        (pb.TxnRequest(success=[put(b"a"), put(b"b"), put(b"c")]), None),
        (pb.TxnRequest(success=[put(b"a"), put(b"b"), put(b"c"), put(b"d")]), TooManyOps),
        (pb.TxnRequest(compare=[pb.Compare(key=b"a")] * 4), TooManyOps),
        (pb.TxnRequest(failure=[get(b"a")] * 4), TooManyOps),
        (pb.TxnRequest(success=[nested([put(b"a"), put(b"b")])]), None),
        (pb.TxnRequest(success=[nested([put(b"a"), put(b"b"), put(b"c")])]), TooManyOps),
        (pb.TxnRequest(success=[nested([nested([nested([])])])]), None),
        (pb.TxnRequest(success=[nested([nested([nested([nested([])])])])]), TooManyOps),
    ],
)
def test_txn_of_three_operations_at_most(txn: pb.TxnRequest, error: type[ApiError] | None) -> None:
    """A nested transaction has the operations left that its parent does not use (checkTxnRequest)."""
    assert error_of(lambda: checks.check_txn(parsed.txn(txn), 3)) is error


@pytest.mark.parametrize(
    ("ops", "collide"),
    [
        ([put(b"a"), put(b"a")], True),
        ([put(b"a"), delete(b"a")], True),
        ([delete(b"a"), put(b"a")], True),
        ([delete(b"a", b"c"), put(b"b")], True),
        ([delete(b"a", b"c"), put(b"c")], False),
        ([delete(b"a", b"c"), delete(b"b", b"d")], False),
        ([delete(b"a"), delete(b"a")], False),
        ([delete(b"a"), put(b"a\x00")], False),
        # For the store, an end of b"\0" means no upper limit; for etcd's check the interval is empty.
        ([delete(b"a", b"\x00"), put(b"b")], False),
        ([delete(b"c", b"a"), put(b"b")], False),
        ([delete(b"a", b"b"), delete(b"a", b"f"), delete(b"b", b"c"), put(b"e")], True),
        ([nested([put(b"a")]), put(b"a")], True),
        ([nested([put(b"a")], [put(b"a")])], False),
        ([nested([put(b"a")], [put(b"a")]), put(b"a")], True),
        ([nested([delete(b"a", b"c")], [put(b"b")])], False),
        ([nested([delete(b"a", b"c")]), put(b"b")], True),
        ([nested([put(b"b")]), delete(b"a", b"c")], True),
        ([nested([delete(b"a", b"c")]), nested([put(b"b")])], True),
        # etcd does not look back from a later nested delete to an earlier nested put.
        ([nested([put(b"b")]), nested([delete(b"a", b"c")])], False),
        ([nested([put(b"a")]), nested([put(b"a")])], True),
        ([nested([nested([delete(b"a")])]), put(b"a")], True),
        ([nested([], [delete(b"a")]), put(b"a")], True),
        ([delete(b"x"), nested([put(b"q")]), nested([delete(b"a")]), put(b"a")], True),
        ([get(b"a"), put(b"a")], False),
    ],
)
@pytest.mark.parametrize("branch", ["success", "failure"])
def test_no_path_through_a_txn_writes_a_key_twice(ops: list[pb.RequestOp], collide: bool, branch: str) -> None:
    """checkIntervals, for both branches."""
    txn = pb.TxnRequest(success=ops) if branch == "success" else pb.TxnRequest(failure=ops)
    assert error_of(lambda: checks.check_txn(parsed.txn(txn), 128)) is (DuplicateKey if collide else None)


_SMALL_KEY = st.sampled_from([bytes(key) for n in (1, 2) for key in itertools.product(b"\x00ab\xff", repeat=n)])


@settings(max_examples=300)
@given(
    st.lists(st.tuples(_SMALL_KEY, st.one_of(st.just(b""), _SMALL_KEY)), max_size=6),
    st.lists(_SMALL_KEY, max_size=4, unique=True),
)
def test_overlap_of_deletes_and_puts_matches_a_pairwise_check(
    deletes: list[tuple[bytes, bytes]], puts: list[bytes]
) -> None:
    """Compares the check's merged ranges with the plain rule. An end of "" means the single key."""
    txn = pb.TxnRequest(success=[delete(*span) for span in deletes] + [put(key) for key in puts])
    collide = any(key == start if not end else start <= key < end for start, end in deletes for key in puts)
    assert error_of(lambda: checks.check_txn(parsed.txn(txn), 128)) is (DuplicateKey if collide else None)


@pytest.mark.parametrize(
    ("urls", "kept"),
    [
        (["http://localhost:2380"], ("http://localhost:2380",)),
        (["tcp://[::1]:1", "nacl://KEY@h:65535"], ("nacl://KEY@h:65535", "tcp://[::1]:1")),
        ([" HTTP://A:1\t"], ("http://A:1",)),
        (
            ["unix:///run/a.sock", "unix://a.sock", "unixs://x:1"],
            ("unix:///run/a.sock", "unix://a.sock", "unixs://x:1"),
        ),
    ],
)
def test_peer_urls_are_kept_trimmed_and_sorted(urls: list[str], kept: tuple[str, ...]) -> None:
    """etcd client/pkg/types/urls.go."""
    assert checks.peer_urls(urls) == kept


@pytest.mark.parametrize(
    "url",
    [
        "",
        "localhost:2380",
        "http://localhost",
        "http://",
        "http://:2380",
        "ftp://h:1",
        "http://h:1/",
        "http://h:1/path",
        "http://h:abc",
        "http://::1:5",
        "http://a b:1",
        "http://%zz:1",
        "http://[:1",
        "unix://",
    ],
)
def test_invalid_peer_url_is_refused_among_valid_ones(url: str) -> None:
    for urls in ([url], ["http://h:1", url]):
        with pytest.raises(MemberBadURLs):
            checks.peer_urls(urls)


def test_member_without_peer_urls_is_refused() -> None:
    with pytest.raises(MemberBadURLs):
        checks.peer_urls([])


def test_third_party_transport_scheme_is_accepted() -> None:
    assert checks.peer_urls(["quic://h:1", "queue://a/b"], {"queue", "quic"}) == ("queue://a/b", "quic://h:1")

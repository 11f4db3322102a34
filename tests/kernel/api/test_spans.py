"""Permission checks compared with a slow and simple reference that tests each key of a small set."""

from __future__ import annotations

from base64 import b64encode

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.kernel.state import parsed
from trimaran.api import messages as pb
from trimaran.api.errors import ApiError, PermissionDenied
from trimaran.api.keyrange import KeyRange, prefix_end
from trimaran.api.services import SPECS
from trimaran.api.spans import Spans
from trimaran.mvcc.batch import WriteBatch
from trimaran.state.auth import AuthState, Who
from trimaran.state.auth_checks import check_needs
from trimaran.state.entry import Kind
from trimaran.state.leases import Lessor

LETTERS = b"\x00a\xff"
SHORT = [bytes([first, *rest]) for first in LETTERS for rest in ([], *([each] for each in LETTERS))]
#: Every start and end that a range in these tests can have. If two sets of ranges differ, they differ at one of these
#: keys: the first key that only one of the sets contains.
WORLD = sorted({*SHORT, *(key + b"\0" for key in SHORT), *(prefix_end(key) for key in SHORT)})
#: Stands for all keys after the ones above.
BEYOND = b"\xff" * 9

keys = st.sampled_from(SHORT)
ranges = st.one_of(
    keys.map(KeyRange),
    st.tuples(keys, keys).map(lambda bounds: KeyRange(*bounds)),
    keys.map(lambda key: KeyRange(key, prefix_end(key))),
    keys.map(lambda key: KeyRange(key, b"\0")),
)


def members(span: KeyRange) -> set[bytes]:
    return {key for key in [*WORLD, BEYOND] if key in span}


@given(st.lists(ranges, max_size=6), ranges)
@settings(max_examples=500, deadline=None)
def test_range_is_covered_if_every_key_is(granted: list[KeyRange], asked: KeyRange) -> None:
    if asked.is_empty:
        return
    allowed = set().union(*map(members, granted))
    assert Spans(granted).cover(asked.start, asked.end) == (members(asked) <= allowed)


@given(st.lists(ranges, max_size=6), keys, keys)
def test_reversed_range_is_covered_if_all_keys_between_its_bounds_are(
    granted: list[KeyRange], low: bytes, high: bytes
) -> None:
    low, high = min(low, high), max(low, high)
    if low == b"\0":
        return  # as an end, it means no upper limit
    assert Spans(granted).cover(high, low) == Spans(granted).cover(low, high + b"\0")


def test_lookup_cost_does_not_grow_with_the_number_of_spans() -> None:
    """A user with 10,000 separate keys has as many spans; they are searched by bisection."""
    spans = Spans([KeyRange(b"%05d" % n) for n in range(0, 20_000, 2)])
    assert len(spans) == 10_000
    assert spans.cover(b"10000")
    assert not spans.cover(b"10001")


# All combinations: users, roles and permissions with operations and kinds of ranges.

_PERMISSIONS = st.builds(
    lambda kind, span: (kind, span), st.sampled_from([0, 1, 2]), ranges.filter(lambda span: not span.is_empty)
)
_ROLES = st.lists(st.lists(_PERMISSIONS, max_size=3), min_size=3, max_size=3)
_GRANTS = st.lists(st.sets(st.integers(0, 2)), min_size=3, max_size=3)
_LEASED = st.sets(keys, max_size=2)

_put = st.builds(
    lambda key, prev_kv, lease: pb.PutRequest(key=key, prev_kv=prev_kv, lease=lease),
    keys,
    st.booleans(),
    st.sampled_from([0, 7]),
)
_delete = st.builds(
    lambda span, prev_kv: pb.DeleteRangeRequest(key=span.start, range_end=span.end, prev_kv=prev_kv),
    ranges.filter(lambda span: not span.is_empty),
    st.booleans(),
)
_range = st.builds(
    lambda span: pb.RangeRequest(key=span.start, range_end=span.end), ranges.filter(lambda span: not span.is_empty)
)
_leaf = st.one_of(
    st.builds(lambda request: pb.RequestOp(request_range=request), _range),
    st.builds(lambda request: pb.RequestOp(request_put=request), _put),
    st.builds(lambda request: pb.RequestOp(request_delete_range=request), _delete),
)
_compare = st.builds(
    lambda span: pb.Compare(key=span.start, range_end=span.end), ranges.filter(lambda span: not span.is_empty)
)


def _txn(ops: st.SearchStrategy[pb.RequestOp]) -> st.SearchStrategy[pb.TxnRequest]:
    lists = st.lists(ops, max_size=2)
    return st.builds(
        lambda compare, success, failure: pb.TxnRequest(compare=compare, success=success, failure=failure),
        st.lists(_compare, max_size=1),
        lists,
        lists,
    )


_ops = st.recursive(_leaf, lambda ops: st.builds(lambda txn: pb.RequestOp(request_txn=txn), _txn(ops)), max_leaves=5)
_request = st.one_of(_leaf, st.builds(lambda txn: pb.RequestOp(request_txn=txn), _txn(_ops)))


def needs(op: pb.RequestOp, leased: set[bytes]) -> set[tuple[str, bytes]]:
    """The reference: every single key that the operation reads or writes, whatever its result."""
    which = op.WhichOneof("request")
    if which == "request_range":
        return {("read", key) for key in members(KeyRange(op.request_range.key, op.request_range.range_end))}
    if which == "request_put":
        put = op.request_put
        found = {("write", put.key)} | ({("read", put.key)} if put.prev_kv else set())
        return found | ({("write", key) for key in leased} if put.lease == 7 else set())
    if which == "request_delete_range":
        touched = members(KeyRange(op.request_delete_range.key, op.request_delete_range.range_end))
        reads = {("read", key) for key in touched} if op.request_delete_range.prev_kv else set()
        return {("write", key) for key in touched} | reads
    txn = op.request_txn
    found = {("read", key) for each in txn.compare for key in members(KeyRange(each.key, each.range_end))}
    for inner in (*txn.success, *txn.failure):
        found |= needs(inner, leased)
    return found


def check(auth: AuthState, lessor: Lessor, who: Who, op: pb.RequestOp) -> None:
    spec = SPECS["/etcdserverpb.KV/Txn"]
    check_needs(auth, lessor, who, spec.describe(parsed.txn(pb.TxnRequest(success=[op]))))


def made(roles: list[list[tuple[int, KeyRange]]], grants: list[set[int]]) -> AuthState:
    auth, batch = AuthState(), WriteBatch()
    hashed = b64encode(b"h").decode()
    for number, permissions in enumerate(roles):
        auth.apply(Kind.ROLE_ADD, pb.AuthRoleAddRequest(name=f"r{number}").SerializeToString(), batch)
        for kind, span in permissions:
            granted = pb.Permission(permType=kind, key=span.start, range_end=span.end)
            request = pb.AuthRoleGrantPermissionRequest(name=f"r{number}", perm=granted)
            auth.apply(Kind.ROLE_GRANT_PERMISSION, request.SerializeToString(), batch)
    for number, granted_roles in enumerate([*grants, set()]):
        user = f"u{number}" if number < len(grants) else "root"
        auth.apply(Kind.USER_ADD, pb.AuthUserAddRequest(name=user, hashedPassword=hashed).SerializeToString(), batch)
        for role in [f"r{each}" for each in sorted(granted_roles)] or ["root"] * (user == "root"):
            request_ = pb.AuthUserGrantRoleRequest(user=user, role=role)
            auth.apply(Kind.USER_GRANT_ROLE, request_.SerializeToString(), batch)
    auth.apply(Kind.AUTH_ENABLE, b"", batch)
    return auth


@pytest.mark.long
@given(_ROLES, _GRANTS, _LEASED, st.lists(_request, min_size=1, max_size=6))
@settings(max_examples=200, deadline=None)
def test_permissions_match_a_key_by_key_check(
    roles: list[list[tuple[int, KeyRange]]], grants: list[set[int]], leased: set[bytes], requests: list[pb.RequestOp]
) -> None:
    auth = made(roles, grants)
    lessor = Lessor()
    lessor.grant(7, 60, WriteBatch())
    for key in leased:
        lessor.attach(key, 7)
    for number, granted in enumerate(grants):
        # A later permission on exactly the same range replaces the earlier one.
        kept = [{(span.start, span.end): kind for kind, span in roles[role]} for role in granted]
        allowed = {
            (action, key)
            for permissions in kept
            for (start, end), kind in permissions.items()
            for action in {0: ["read"], 1: ["write"], 2: ["read", "write"]}[kind]
            for key in members(KeyRange(start, end))
        }
        for op in requests:
            refused: ApiError | None = None
            try:
                check(auth, lessor, Who(f"u{number}", auth.revision), op)
            except PermissionDenied as error:
                refused = error
            assert (refused is None) == (needs(op, leased) <= allowed)
            check(auth, lessor, Who("root", auth.revision), op)

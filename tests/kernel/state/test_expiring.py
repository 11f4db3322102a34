"""The entry of a put with a TTL: it takes effect completely or not at all."""

import pytest
from google.protobuf.message import DecodeError
from hypothesis import given
from hypothesis import strategies as st

from tests.kernel.state.world import World
from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.api.expiring_put import parse_expiring_put
from trimaran.api.ttl_lease import ttl_lease_id
from trimaran.order import Entry, EntryKind
from trimaran.state.cluster_version import Step, encode_version
from trimaran.state.deadline import Deadline
from trimaran.state.entry import Kind, encode_entry
from trimaran.state.expiring_entry import expiring_head
from trimaran.state.leases import changed_by
from trimaran.state.version import VERSIONS, Version

FIRST, SECOND, THIRD = map(ttl_lease_id, (1, 2, 3))
DEADLINE = Deadline(1_800_000_000_000, 5_000)


def entry(lease, key=b"k", *, earlier=0, if_missing=False, **put):
    request = pb.ExpiringPutRequest(TTL=1, put=pb.PutRequest(key=key, **put), if_missing=if_missing)
    return encode_entry(Kind.EXPIRING_PUT, 1, expiring_head(lease, earlier, DEADLINE) + request.SerializeToString())


def stored(world):
    """The keys of each lease, after a restart."""
    world.restart()
    return {lease.id: list(lease.sorted_keys()) for lease in world.machine.lessor.all()}


@pytest.fixture
def world():
    world = World()
    world.log(Kind.CLUSTER_VERSION, Step(VERSIONS[0], VERSIONS[-1]).encode())
    world.apply(entry(FIRST))
    return world


def test_key_and_lease_are_saved_or_lost_together(world):
    world.flush()
    world.apply(entry(SECOND))
    index = world.crash()
    assert stored(world) == {FIRST: [b"k"]}
    world.apply(entry(SECOND))
    assert stored(world) == {SECOND: [b"k"]}
    lease = world.machine.lessor.get(SECOND)
    assert (lease.ttl, lease.generation, lease.deadline) == (1, index, DEADLINE)


@pytest.mark.parametrize(
    ("alarm", "payload", "error"),
    [
        (pb.AlarmType.NOSPACE, entry(SECOND), errors.NoSpace),
        (pb.AlarmType.CORRUPT, entry(SECOND), errors.Corrupt),
        (pb.AlarmType.NONE, entry(FIRST, b"other"), errors.LeaseExist),
        (pb.AlarmType.NONE, entry(SECOND, b"other", ignore_value=True), errors.KeyNotFound),
        (pb.AlarmType.NONE, entry(SECOND, if_missing=True), type(None)),
    ],
    ids=["no space", "corrupt", "ID in use", "no value to keep", "key exists"],
)
def test_put_that_is_refused_or_skipped_changes_nothing(world, alarm, payload, error):
    world.send(pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=1, alarm=alarm))
    assert isinstance(world.apply(payload).error, error)
    assert world.machine.store.peek(b"other") is None
    assert (stored(world), world.revision) == ({FIRST: [b"k"]}, 2)


def test_earlier_lease_is_dropped_only_if_it_is_unused_and_not_a_programs_own(world):
    world.grant(7)
    world.put(b"k", lease=7)
    world.put(b"companion", lease=FIRST)
    world.apply(entry(SECOND, earlier=FIRST))
    world.send(pb.DeleteRangeRequest(key=b"k"))
    world.apply(entry(THIRD, earlier=SECOND))
    assert stored(world) == {7: [], FIRST: [b"companion"], THIRD: [b"k"]}


@pytest.mark.parametrize(("level", "size"), [(5, 24), (4, 16)])
def test_entry_that_a_downgrade_has_overtaken_stores_its_lease_in_the_older_format(world, level, size):
    world.log(Kind.DOWNGRADE, encode_version(Version(3, 7, level)))
    world.log(Kind.CLUSTER_VERSION, Step(VERSIONS[-1], Version(3, 7, level)).encode())
    world.apply(entry(SECOND, b"late"))
    assert stored(world) == {FIRST: [b"k"], SECOND: [b"late"]}
    assert {len(value) for _, value in world.view.scan("leases")} == {size}


def test_unapplied_entry_names_the_leases_that_it_may_grant_or_drop(world):
    unapplied = [Entry(1, 3, EntryKind.NORMAL, entry(THIRD, earlier=SECOND))]
    assert changed_by(unapplied, world.machine.lessor) == {FIRST, SECOND, THIRD}


@given(st.integers(-(2**63), 2**63 - 1), st.binary(), st.booleans(), st.integers(0, 2), st.binary(max_size=2))
def test_request_is_decoded_as_by_protobuf(ttl_s, key, if_missing, cut, added):
    request = pb.ExpiringPutRequest(TTL=ttl_s, put=pb.PutRequest(key=key, value=b"v"), if_missing=if_missing)
    data = request.SerializeToString()[: -cut or None] + added
    try:
        expected = pb.ExpiringPutRequest.FromString(data)
    except DecodeError:
        with pytest.raises(DecodeError):
            parse_expiring_put(data)
    else:
        found = parse_expiring_put(data)
        assert (found.ttl_s, found.if_missing) == (expected.TTL, expected.if_missing)
        assert (found.put.key, found.put.value) == (expected.put.key, expected.put.value)

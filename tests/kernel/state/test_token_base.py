"""The base of fencing tokens, as the state machine keeps it."""

import pytest

from tests.kernel.state.world import World
from trimaran.api import messages as pb
from trimaran.state import meta, token_base
from trimaran.state.cluster_version import Step, encode_version
from trimaran.state.entry import EntryError, Kind, encode_entry
from trimaran.state.token_base import encode_renewal
from trimaran.state.version import FLOOR, VERSIONS

NOON = 1_800_000_000


@pytest.fixture
def world():
    world = World()
    world.log(Kind.CLUSTER_VERSION, Step(VERSIONS[0], VERSIONS[-1]).encode())
    world.put(b"k")
    return world


def restore(world):
    stored = token_base.marked_due(world.view.get(meta.BUCKET, token_base.KEY))
    world.machine.store.batch.put(meta.BUCKET, token_base.KEY, stored)
    world.restart()


def newest_token(world):
    return world.machine.token_base.value + world.revision


def test_only_the_first_renewal_after_a_restore_counts(world):
    world.log(Kind.TOKEN_BASE, encode_renewal(NOON - 1))
    assert newest_token(world) == world.revision
    restore(world)
    for unix_time in (NOON + 0.25, NOON + 1):
        world.log(Kind.TOKEN_BASE, encode_renewal(unix_time))
        world.restart()
        assert newest_token(world) == NOON * 1_000_000 + 250_000


def test_change_without_a_renewal_sets_the_base_from_its_own_time(world):
    restore(world)
    world.apply(encode_entry(Kind.PUT, 1, pb.PutRequest(key=b"k").SerializeToString(), second=NOON))
    world.restart()
    assert (newest_token(world), world.machine.token_base.is_due) == (NOON * 1_000_000, False)


@pytest.mark.parametrize("unix_time", [NOON, NOON - 86400, 0])
def test_base_rises_although_the_clock_is_behind(world, unix_time):
    world.log(Kind.TOKEN_BASE, encode_renewal(NOON, is_forced=True))
    before = newest_token(world)
    world.log(Kind.TOKEN_BASE, encode_renewal(unix_time, is_forced=True))
    assert newest_token(world) == before + 1_000_000_000


@pytest.mark.parametrize("is_due", [False, True])
def test_downgrade_leaves_nothing_that_the_older_release_does_not_know(world, is_due):
    world.log(Kind.TOKEN_BASE, encode_renewal(NOON, is_forced=True))
    world.flush()
    if is_due:
        restore(world)
    world.log(Kind.DOWNGRADE, encode_version(FLOOR))
    world.log(Kind.CLUSTER_VERSION, Step(VERSIONS[-1], FLOOR).encode())
    world.log(Kind.TOKEN_BASE, encode_renewal(NOON, is_forced=True))  # the downgrade has overtaken it
    world.put(b"k")
    world.flush()
    assert (newest_token(world), world.view.get(meta.BUCKET, token_base.KEY)) == (world.revision, None)


def test_malformed_entry_stops_the_member(world):
    with pytest.raises(EntryError, match="base of fencing tokens"):
        world.log(Kind.TOKEN_BASE, b"short")

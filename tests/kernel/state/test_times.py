"""The times of revisions, as the state machine keeps them."""

import io
from contextlib import closing

from hypothesis import example, given
from hypothesis import strategies as st

from tests.kernel.member.plain_cluster import PlainCluster
from tests.kernel.state.world import KINDS, World
from trimaran.api import messages as pb
from trimaran.state import times
from trimaran.state.cluster_version import Step, encode_version
from trimaran.state.dump import dump, read_parts
from trimaran.state.entry import Kind, encode_entry, encode_expiry, encode_leader_only
from trimaran.state.version import VERSIONS, Version
from trimaran_memory.state import MemoryState
from trimaran_snapshot.etcd_dump import write_database
from trimaran_tools.snapshot_file import read_snapshot

NOON = 1_800_000_000
YEAR = 365 * 86400
PUT = pb.PutRequest(key=b"k", value=b"v")


def timed_world(view=None):
    world = World(view)
    world.log(Kind.CLUSTER_VERSION, Step(VERSIONS[0], VERSIONS[-1]).encode())
    return world


def send(world, second, request=PUT):
    outcome = world.apply(encode_entry(KINDS[type(request)], 1, request.SerializeToString(), second=second))
    assert outcome.error is None
    return outcome.revision


def restored(world):
    """A new cluster from a snapshot file of this one."""
    world.flush()
    file, snapshot, state = io.BytesIO(), world.view.snapshot(), MemoryState()
    list(write_database(snapshot, file))
    snapshot.close()
    state.install(*read_snapshot(file))
    return World(state)


@given(st.lists(st.integers(-3, 4), min_size=1, max_size=300), st.data())
def test_times_match_a_model_after_a_compaction_and_a_restart(steps, data):
    world, clock, model = timed_world(), NOON, {}
    for step in steps:
        clock += step
        revision = send(world, clock)
        model[revision] = max(clock, model.get(revision - 1, 0))
    compacted = data.draw(st.integers(2, world.revision))
    send(world, model[world.revision], pb.CompactionRequest(revision=compacted))
    world.restart()
    kept, revisions = world.machine.times, range(compacted, world.revision + 1)
    assert [kept.second_of(each) for each in revisions] == [model[each] for each in revisions]
    assert kept.oldest_second(compacted) == model[compacted] + 1
    for second in range(model[compacted] + 1, model[world.revision] + 3):
        assert kept.revision_at(second, world.revision) == max(each for each in model if model[each] < second)


def test_requests_without_a_revision_store_no_time():
    world = timed_world()
    send(world, NOON, pb.DeleteRangeRequest(key=b"missing"))
    send(world, NOON + 1, pb.LeaseGrantRequest(ID=1, TTL=60))
    assert world.revision == 1
    assert times.BUCKET not in world.machine.take_batch().pairs


def test_all_revisions_of_an_expiry_get_its_time():
    world = timed_world()
    for lease in (1, 2):
        world.grant(lease)
        last = send(world, NOON, pb.PutRequest(key=b"%d" % lease, lease=lease))
    expiry = encode_leader_only(1, 1, Kind.LEASE_EXPIRE, encode_expiry(1, [1, 2]))
    world.apply(encode_entry(Kind.LEADER_ONLY, 1, expiry, second=NOON + 60))
    assert [world.machine.times.second_of(last + each) for each in range(3)] == [NOON, NOON + 60, NOON + 60]


def test_compaction_deletes_the_pages_of_its_history():
    world = timed_world()
    for second in range(1000):
        send(world, NOON + second)
    send(world, NOON + 1000, pb.CompactionRequest(revision=world.revision))
    world.flush()
    assert len(list(world.view.scan(times.BUCKET))) == 1


def test_revisions_from_before_the_upgrade_have_no_time():
    world = World()
    old = send(world, NOON)  # a downgrade has overtaken this entry
    world.log(Kind.CLUSTER_VERSION, Step(VERSIONS[0], VERSIONS[-1]).encode())
    new = send(world, NOON + 100)
    kept = world.machine.times
    assert (kept.second_of(old), kept.second_of(new)) == (None, NOON + 100)
    assert [kept.revision_at(NOON + each, new) for each in (99, 100, 101)] == [None, old, new]
    assert kept.oldest_second(-1) == NOON + 100


def test_time_from_the_far_future_ends_with_its_history():
    world = timed_world()
    before, wrong = send(world, NOON), send(world, NOON + YEAR)
    send(world, NOON + 1, pb.CompactionRequest(revision=before))
    assert world.machine.times.second_of(send(world, NOON + 2)) == NOON + YEAR
    send(world, NOON + 3, pb.CompactionRequest(revision=wrong))
    after = send(world, NOON + 4)
    world.restart()
    assert [world.machine.times.second_of(each) for each in (wrong, after)] == [None, NOON + 4]


def test_downgrade_removes_the_times_from_the_state():
    world, older = timed_world(), Version(3, 7, 1)
    for second in range(100):
        send(world, NOON + second)
    world.log(Kind.DOWNGRADE, encode_version(older))
    world.log(Kind.CLUSTER_VERSION, Step(VERSIONS[-1], older).encode())
    send(world, NOON + 200)
    world.flush()
    assert not list(world.view.scan(times.BUCKET))


def test_member_that_catches_up_from_a_snapshot_gets_the_times():
    leader, state = timed_world(MemoryState()), MemoryState()
    sent = [send(leader, NOON + second) for second in range(100)]
    leader.flush()
    with closing(leader.view.snapshot()) as snapshot:
        state.install(*read_parts(io.BytesIO(b"".join(dump(snapshot)))))
    follower = World(state)
    sent.append(send(follower, NOON + 100))
    assert [follower.machine.times.second_of(each) for each in sent] == list(range(NOON, NOON + 101))


def test_snapshot_file_keeps_the_times_but_gives_none_to_later_revisions():
    world = timed_world(MemoryState())
    saved = [send(world, NOON + second) for second in range(128)]
    world = restored(world)
    untimed = world.put(b"before the version rises")
    world.log(Kind.CLUSTER_VERSION, Step(VERSIONS[0], VERSIONS[-1]).encode())
    timed = send(world, NOON + 500)
    world = restored(restored(world))
    world.log(Kind.CLUSTER_VERSION, Step(VERSIONS[0], VERSIONS[-1]).encode())
    last, kept = send(world, NOON + 600), world.machine.times
    assert [kept.second_of(each) for each in saved] == list(range(NOON, NOON + 128))
    assert [kept.second_of(each) for each in (untimed, timed, last)] == [None, NOON + 500, NOON + 600]
    assert [kept.revision_at(NOON + each, last) for each in (127, 300, 500, 550)] == [saved[-2], None, untimed, timed]


def test_members_with_different_clocks_agree_and_write_nothing_while_idle():
    cluster, warnings = PlainCluster(), []
    peers = list(cluster.peers.values())
    for peer, second in zip(peers, (NOON, NOON + 3600, NOON + 5), strict=True):
        peer.member.host.unix_time_s = lambda second=second: second
        peer.member.host.warn = lambda event, **_: warnings.append(event)
    for peer in (*peers, peers[2]):
        peer.start("/etcdserverpb.KV/Put", PUT)
        cluster.run(0.5)
    applied = cluster.leader.member.machine.applied_index
    cluster.run(30.0)
    for peer in peers:
        assert [peer.member.machine.times.second_of(each) for each in (2, 3, 5)] == [NOON, NOON + 3600, NOON + 3600]
        assert peer.member.machine.applied_index == applied
    assert warnings == ["clock_behind_revisions"]


@given(
    st.lists(st.integers(0, 9), min_size=12, max_size=40),
    st.sampled_from([-YEAR, -3600, -30, 30, 3600]),
    st.sets(st.integers(2, 10), min_size=1),
)
@example([9, 9, 8, 8, 9, 9, 9, 8, 2, 9, 8, 9, 9, 8, 8, 8, 9, 9], 30, {2, 3, 4, 5, 9, 10})
def test_time_is_right_or_has_the_right_revision_among_its_candidates(steps, error_s, wrong):
    world, clock, true_seconds = timed_world(), NOON, {1: 0}
    for number, step in enumerate(steps):
        clock += min(step, 2) if number in wrong else step  # a longer idle time would hide the error
        true_seconds[send(world, clock + error_s * (number in wrong))] = clock
    world.restart()
    kept = world.machine.times
    for second in range(NOON, clock + 1):
        found = kept.revision_at(second, world.revision)
        first, last = kept.candidates(second, world.revision, clock) or (found, found)
        assert first <= max(each for each, at in true_seconds.items() if at < second) <= last


def test_setbacks_are_bounded_and_survive_a_snapshot_but_not_a_downgrade():
    world = timed_world(MemoryState())
    for hour in range(50):
        for second in (0, 100, 50, 110):
            send(world, NOON + 3600 * hour + second)
    kept, later = restored(world).machine.times, NOON + YEAR
    assert all(kept.candidates(NOON + 3600 * hour + 105, world.revision, later) for hour in range(50))
    assert kept.candidates(NOON + 3600 * 48 + 200, world.revision, later) is None
    assert len(world.view.get("meta", times.SETBACKS_KEY)) < 1000
    world.log(Kind.DOWNGRADE, encode_version(Version(3, 7, 3)))
    world.log(Kind.CLUSTER_VERSION, Step(VERSIONS[-1], Version(3, 7, 3)).encode())
    send(world, NOON)
    world.flush()
    assert world.view.get("meta", times.SETBACKS_KEY) is None

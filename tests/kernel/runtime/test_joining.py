"""A member's identity: what it learns from other members, what it sends to them, and what it stores."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import Mock

import pytest

from tests.next_version import NEXT, OWN
from tests.system.durability.nodes import settings
from trimaran.hooks.loader import Plugins
from trimaran.hooks.storage import LogContents, StorageCorruptError
from trimaran.mvcc.batch import WriteBatch
from trimaran.raft import ConfChange, ConfChangeKind, Entry, EntryKind, HardState
from trimaran.runtime.base.config import ConfigError
from trimaran.runtime.cluster.join import Roster, decode_roster, encode_roster, newest_roster, place_in
from trimaran.runtime.cluster.new_cluster import alone
from trimaran.runtime.links.greeting import Greeting, GreetingResult, Purpose, check_greeting, decode_greeting
from trimaran.runtime.storage.identity import Identity, read_identity, write_identity
from trimaran.runtime.storage.stores import open_stores
from trimaran.state.cluster_version import Step
from trimaran.state.machine import Machine
from trimaran.state.membership import ChangeKind, MemberChange, MemberInfo, Membership
from trimaran.state.token_base import encode_renewal
from trimaran.state.version import FLOOR, VERSIONS, Version
from trimaran_memory.state import MemoryState

CLUSTER = 0xC
THREE = [MemberInfo(n, f"m{n}", (f"http://m{n}:2380",), published=True) for n in (1, 2, 3)]


def members(*infos: MemberInfo) -> Membership:
    made = Membership()
    made.bootstrap(infos or THREE, CLUSTER, WriteBatch())
    return made


# Greetings.


@pytest.mark.parametrize("purpose", Purpose)
def test_greeting_round_trips(purpose: Purpose) -> None:
    greeting = Greeting(purpose, 2**64 - 1, 1, 2**63, incarnation=2**64 - 1)
    assert decode_greeting(greeting.encode()[:-9]) == greeting._replace(incarnation=0), "as 0.1.0 sends it"
    assert decode_greeting(greeting.encode()[:-1]) == greeting, "as 0.2.0 sends it"
    assert decode_greeting(greeting.encode()) == greeting
    assert decode_greeting(greeting.encode() + b"of a newer build") == greeting


@pytest.mark.parametrize(
    "data",
    [b"", b"\x02" + Greeting(Purpose.MESSAGES, 1, 2, 3).encode()[1:], b"\x01", Greeting(Purpose.MESSAGES, 1, 2, 3).encode()[:-10],
     b"\x01\x09" + bytes(24)],
)  # fmt: skip
def test_malformed_greeting_is_refused(data: bytes) -> None:
    with pytest.raises(ValueError, match=r"greeting|protocol version|Purpose"):
        decode_greeting(data)


AT = NEXT


@pytest.mark.parametrize(
    ("greeting", "proved", "verdict", "expected"),
    [
        (Greeting(Purpose.MESSAGES, CLUSTER, 2, 1, AT), None, GreetingResult.WELCOME, ""),
        (Greeting(Purpose.MESSAGES, CLUSTER, 2, 1, AT), frozenset({2}), GreetingResult.WELCOME, ""),
        (Greeting(Purpose.MESSAGES, CLUSTER, 9, 1, AT), None, GreetingResult.WELCOME, ""),
        (Greeting(Purpose.MESSAGES, CLUSTER, 2, 1, AT), frozenset({3}), GreetingResult.REFUSED, "without proof"),
        (Greeting(Purpose.SNAPSHOT, CLUSTER, 2, 1, AT), frozenset(), GreetingResult.REFUSED, "without proof"),
        (
            Greeting(Purpose.MESSAGES, 0xD, 2, 1, AT),
            None,
            GreetingResult.REFUSED,
            "cluster ID mismatch: sender has d, receiver has c",
        ),
        (
            Greeting(Purpose.MESSAGES, CLUSTER, 2, 3),
            None,
            GreetingResult.REFUSED,
            "the sender dialed 3, but reached 1",
        ),
        (Greeting(Purpose.MESSAGES, CLUSTER, 1, 1), None, GreetingResult.REFUSED, "the sender claims to be member 1"),
        (Greeting(Purpose.MESSAGES, CLUSTER, 0, 1), None, GreetingResult.REFUSED, "the sender claims to be member 0"),
        (Greeting(Purpose.MESSAGES, CLUSTER, 4, 1, AT), None, GreetingResult.REMOVED, "permanently removed"),
        (Greeting(Purpose.MESSAGES, CLUSTER, 2, 1, Version(3, 8)), None, GreetingResult.WELCOME, ""),
        (
            Greeting(Purpose.MESSAGES, CLUSTER, 2, 1, OWN),
            None,
            GreetingResult.OUTDATED,
            f"the sender has version {OWN}, but the cluster is at {NEXT}: start the newer build",
        ),
        (
            Greeting(Purpose.SNAPSHOT, CLUSTER, 2, 1, Version(3, 7, 5)),
            None,
            GreetingResult.OUTDATED,
            "too old for a rolling upgrade: stop all members",
        ),
        (Greeting(Purpose.MEMBERS, 0, 0, 0), frozenset(), GreetingResult.WELCOME, ""),
    ],
)
def test_greeting_is_accepted_or_refused(
    greeting: Greeting, proved: frozenset[int] | None, verdict: GreetingResult, expected: str
) -> None:
    cluster = members(*THREE, MemberInfo(4, "m4", ("http://m4:2380",)))
    cluster.apply(MemberChange(ChangeKind.REMOVE, 0, MemberInfo(4, "", ())), WriteBatch())
    found, reason = check_greeting(greeting, proved, 1, cluster, AT)
    assert found is verdict
    assert expected in reason


# Joining.


@pytest.mark.parametrize("applied", [0, 7])
def test_roster_round_trips(applied) -> None:
    roster = decode_roster(encode_roster(members(), VERSIONS[-1], applied))
    assert roster == Roster(CLUSTER, THREE, VERSIONS[-1], applied)
    with pytest.raises(ValueError, match="cannot be decoded"):
        decode_roster(b"\0\0\0")


def test_roster_is_replaced_only_by_a_provably_newer_one_of_its_cluster():
    empty, old, new = (Roster(CLUSTER, THREE, VERSIONS[-1], applied) for applied in (0, 5, 6))
    foreign = Roster(CLUSTER + 1, THREE, VERSIONS[-1], 100)
    assert newest_roster(empty, [new, foreign, old]) is new
    assert newest_roster(new, [old]) is new


def test_a_member_finds_itself_by_its_peer_urls() -> None:
    new = MemberInfo(9, "", ("http://m4:2380",))
    initial = {f"m{n}": [f"http://m{n}:2380"] for n in (1, 2, 3, 4)}
    assert place_in(Roster(CLUSTER, [*THREE, new], VERSIONS[-1], 0), initial, "m4") == new


@pytest.mark.parametrize(
    ("initial", "expected"),
    [
        ({"m1": ["http://m1:2380"]}, "names 1 members, but the cluster has 3"),
        (
            {"m1": ["http://m1:2380"], "m2": ["http://m2:2380"], "m4": ["http://m4:2380"]},
            "has m4=http://m4:2380, but the cluster has no member with these peer URLs",
        ),
        (
            {"m4": ["http://m1:2380"], "m2": ["http://m2:2380"], "m3": ["http://m3:2380"]},
            "has already started as 'm1', but --name is m4",
        ),
    ],
)
def test_member_that_does_not_match_the_roster_gets_the_reason(initial: dict[str, list[str]], expected: str) -> None:
    with pytest.raises(ConfigError, match=expected):
        place_in(Roster(CLUSTER, THREE, VERSIONS[-1], 0), initial, list(initial)[-1] if "m4" not in initial else "m4")


@pytest.mark.parametrize(
    ("version", "expected"),
    [
        (Version(9, 0, 0), "the cluster is at version 9.0.0, but this build has version .*: start the newer build"),
        (
            Version(1, 0, 0),
            "the cluster is at version 1.0.0, but this build .*: first upgrade with a build that supports",
        ),
    ],
)
def test_a_build_that_does_not_understand_the_clusters_version_does_not_join(version: Version, expected: str) -> None:
    new = MemberInfo(9, "", ("http://m4:2380",))
    initial = {f"m{n}": [f"http://m{n}:2380"] for n in (1, 2, 3, 4)}
    with pytest.raises(ConfigError, match=expected):
        place_in(Roster(CLUSTER, [*THREE, new], version, 0), initial, "m4")


# Identity.


def test_identity_round_trips(tmp_path: Path) -> None:
    assert read_identity(tmp_path) is None
    for identity in (Identity(2**64 - 1, 1), Identity(7, 9)):
        write_identity(tmp_path, identity)
        assert read_identity(tmp_path) == identity
    assert [path.name for path in tmp_path.iterdir()] == ["member"]


@pytest.mark.parametrize("text", ["", "member 1\n", "member x\ncluster 1\n", "cluster 1\n", "garbage"])
def test_unreadable_identity_is_corruption(text: str, tmp_path: Path) -> None:
    (tmp_path / "member").write_text(text)
    with pytest.raises(StorageCorruptError, match=r"member cannot be read .* restore the directory"):
        read_identity(tmp_path)


# Forcing a new cluster of one member.


def change(kind: ConfChangeKind, change: MemberChange) -> bytes:
    return ConfChange(((kind, change.member.id),), change.encode()).encode()


def test_a_forced_cluster_keeps_its_whole_log_and_removes_everybody_else(tmp_path: Path) -> None:
    async def main() -> None:
        stores = open_stores(settings(tmp_path / "data"), Plugins())
        machine = Machine(MemoryState())
        for _ in machine.load_slices():
            pass
        machine.bootstrap([member._replace(is_learner=member.id == 1) for member in THREE], CLUSTER)
        stores.log.load()
        fourth = MemberChange(ChangeKind.ADD, 0, MemberInfo(4, "", ("http://m4:1",)))
        gone = MemberChange(ChangeKind.REMOVE, 0, MemberInfo(2, "", ()))
        entries = [
            Entry(1, 1, EntryKind.NORMAL, b""),
            Entry(1, 2, EntryKind.CONFIG, change(ConfChangeKind.ADD_VOTER, fourth)),
            Entry(1, 3, EntryKind.CONFIG, change(ConfChangeKind.REMOVE, gone)),
            Entry(2, 4, EntryKind.NORMAL, b"perhaps somebody was promised this"),
        ]
        stores.log.append(entries, HardState(5, 3, 3))
        await stores.close()
        stores = open_stores(settings(tmp_path / "data"), Plugins())
        forced = alone(stores.log, stores.log.load(), machine, 1)
        await stores.close()
        stores = open_stores(settings(tmp_path / "data"), Plugins())
        assert stores.log.load() == forced, "it is on disk"
        await stores.close()
        assert forced.entries[:4] == entries
        added = [ConfChange.decode(entry.data).changes for entry in forced.entries[8:]]  # after the bans
        assert added == [
            ((ConfChangeKind.ADD_VOTER, 1),),
            ((ConfChangeKind.REMOVE, 3),),
            ((ConfChangeKind.REMOVE, 4),),
        ]
        assert forced.hard_state == HardState(5, 3, 11)
        again = alone(stores.log, forced._replace(entries=forced.entries[4:], start_index=4), _alone_machine(), 1)
        assert len(again.entries) == 7, "a member alone already has nothing to do"

    import trio

    trio.run(main)


def _one_of_three(version: Version) -> Machine:
    machine = Machine(MemoryState())
    list(machine.load_slices())
    machine.bootstrap(THREE, CLUSTER)
    machine.version.step(Step(VERSIONS[0], version), machine.store.batch)
    return machine


@pytest.mark.parametrize("is_downgrading", [False, True])
@pytest.mark.parametrize("version", VERSIONS, ids=str)
def test_forced_member_tells_the_others_to_keep_their_data_at_any_version(version, is_downgrading) -> None:
    machine = _one_of_three(version)
    if is_downgrading:
        machine.version.target = VERSIONS[0]
    forced = alone(Mock(), LogContents(HardState(), 0, 0, []), machine, 1, (), encode_renewal(1e9, is_forced=True))
    for entry in forced.entries[:-2]:  # all but the two removals
        assert not machine.members.was_forced_out(2) or machine.version.current >= FLOOR, "a ban precedes its version"
        assert machine.apply(entry.index, entry.term, entry.data).error is None
    assert machine.version.current == VERSIONS[-1]
    assert machine.token_base.value > 0
    assert [machine.members.was_forced_out(each.id) for each in THREE] == [False, True, True]


@pytest.mark.parametrize("is_committed", [False, True])
def test_removal_that_only_forcing_commits_counts_as_forced(is_committed) -> None:
    """Under a later leader, that member may have stayed, and acknowledged writes."""
    machine = _one_of_three(VERSIONS[-1])
    removal = Entry(1, 1, EntryKind.CONFIG, change(ConfChangeKind.REMOVE, MemberChange(ChangeKind.REMOVE, 0, THREE[1])))
    forced = alone(Mock(), LogContents(HardState(1, 0, int(is_committed)), 0, 0, [removal]), machine, 1)
    machine.applied_index = 1
    for entry in forced.entries[1:-1]:  # the bans
        machine.apply(entry.index, entry.term, entry.data)
    assert machine.members.was_forced_out(2) == (not is_committed)


def _alone_machine() -> Machine:
    machine = Machine(MemoryState())
    for _ in machine.load_slices():
        pass
    machine.bootstrap([THREE[0]], CLUSTER)
    machine.applied_index = 11
    return machine


@pytest.mark.parametrize(
    ("version", "incarnation", "target", "leads", "verdict"),
    [
        (AT, 7, None, False, GreetingResult.WELCOME),
        (AT, 8, None, False, GreetingResult.DATA_LOST),
        (AT, 8, OWN, False, GreetingResult.DATA_LOST),
        (OWN, 0, None, True, GreetingResult.OUTDATED),
        # A member that lags behind a downgrade must not stop the others, and needs their links to catch up.
        (OWN, 0, None, False, GreetingResult.REFUSED),
        (OWN, 0, OWN, False, GreetingResult.WELCOME),
    ],
)
def test_greeting_is_checked_against_the_recorded_incarnation(version, incarnation, target, leads, verdict) -> None:
    cluster = members(THREE[0], THREE[1]._replace(incarnation=7))
    greeting = Greeting(Purpose.MESSAGES, CLUSTER, 2, 1, version, incarnation)
    assert check_greeting(greeting, None, 1, cluster, AT, target, leads=leads)[0] is verdict


@pytest.mark.parametrize("target", [None, Version(3, 7, 5)])
@pytest.mark.parametrize(("leads", "verdict"), [(True, GreetingResult.OUTDATED), (False, GreetingResult.REFUSED)])
def test_build_below_the_floor_is_refused_even_in_its_own_cluster_but_stopped_only_by_a_leader(target, leads, verdict):
    """Otherwise, one upgraded member would stop a healthy cluster."""
    greeting = Greeting(Purpose.MESSAGES, CLUSTER, 2, 1, Version(3, 7, 5))
    found, reason = check_greeting(greeting, None, 1, members(), greeting.version, target, leads=leads)
    assert found is verdict
    assert "stop all members, upgrade them, and start them again" in reason

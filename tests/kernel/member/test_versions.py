"""The cluster's version: raised once every member's build has a newer one, lowered on request; what each refuses."""

from __future__ import annotations

from collections.abc import Iterable

import pytest

from tests.kernel.member.plain import PlainMember
from tests.kernel.member.plain_cluster import PlainCluster, PlainPeer
from tests.next_version import NEXT, OWN
from trimaran.api import errors
from trimaran.api.messages import DowngradeRequest, StatusRequest
from trimaran.api.services import RPCS, highest_level
from trimaran.member.duties.version_keeper import VersionKeeper
from trimaran.member.parts.peer_rpc_codec import PeerMethod, PeerRpc, decode_peer_message
from trimaran.mvcc.batch import WriteBatch
from trimaran.raft import Message
from trimaran.state import entry
from trimaran.state.cluster_version import ClusterVersion, Step, decode_step, encode_version
from trimaran.state.entry import EntryError, Kind, encode_entry
from trimaran.state.membership import MemberInfo
from trimaran.state.version import VERSIONS, Version, parse_version

OLD, NEW, NEWER = OWN, NEXT, Version(3, 8, 0)
DOWNGRADE = "/etcdserverpb.Maintenance/Downgrade"
STATUS = "/etcdserverpb.Maintenance/Status"
VALIDATE, ENABLE, CANCEL = DowngradeRequest.VALIDATE, DowngradeRequest.ENABLE, DowngradeRequest.CANCEL


def run_build(peer: PlainPeer, *understood: Version) -> None:
    """From now on the member runs a build that supports these versions."""
    peer.member.machine.version.understood = understood


def cluster_of(*builds: Iterable[Version]) -> PlainCluster:
    cluster = PlainCluster(len(builds))
    for peer, build in zip(cluster.peers.values(), builds, strict=True):
        run_build(peer, *build)
        VersionKeeper(peer.member).start()
    cluster.run(5.0)
    return cluster


def versions(cluster: PlainCluster) -> set[Version]:
    return {peer.member.machine.version.current for peer in cluster.alive}


def downgrade(cluster: PlainCluster, action: int, version: str = "") -> tuple[int, str] | str:
    """The version in the response, or the error."""
    call = cluster.followers[0].start(DOWNGRADE, DowngradeRequest(action=action, version=version))
    cluster.run(1.0)
    assert call.status is not None
    return str(call.answer.version) if call.status == (0, "") else call.status


def refused(error: type[errors.ApiError]) -> tuple[int, str]:
    return (int(error.code), error.text)


# Parsing and comparing versions.


def test_versions_ascend_and_the_last_matches_the_served_api() -> None:
    assert list(VERSIONS) == sorted(set(VERSIONS))
    assert highest_level(RPCS) == str(VERSIONS[-1]._replace(level=0))


def test_every_new_entry_kind_has_a_listed_version() -> None:
    assert set(entry.SINCE.values()) <= set(VERSIONS[1:])


@pytest.mark.parametrize(
    ("text", "version"),
    [
        ("3.7", Version(3, 7, 0)),
        ("3.7.1", Version(3, 7, 1)),
        ("3.8.0-rc.1", NEWER),
        ("", None),
        ("three", None),
        ("3", None),
        ("9" * 5_000 + ".1", None),
        ("\u0663.\u0665", None),
        ("3.7.1.1", None),
        (" 3.7", None),
    ],
)
def test_version_parsing(text: str, version: Version | None) -> None:
    assert parse_version(text) == version


def test_numbers_in_the_log_never_change() -> None:
    assert (Kind.CLUSTER_VERSION, Kind.DOWNGRADE, PeerMethod.VERSION) == (12, 13, 7)
    assert Step(*VERSIONS[:2]).encode().hex() == "000300070000000300070001"
    assert decode_step(Step(OLD, NEW).encode()) == Step(OLD, NEW)
    for body in (b"", b"\0" * 11, b"\0" * 13):
        with pytest.raises(EntryError):
            decode_step(body)


# Upgrades.


def test_an_upgrade_counts_for_the_storage_version_until_its_downgrade_is_saved() -> None:
    """A start replays the unsaved entries, and the older build stops at the upgrade."""
    cluster = cluster_of((OLD, NEW), (OLD, NEW), (OLD,))
    slow = cluster.followers[0]
    slow.commit = lambda: None  # its state store lags
    for peer in cluster.peers.values():
        run_build(peer, OLD, NEW)
    cluster.run(5.0)
    assert versions(cluster) == {NEW}
    downgrade(cluster, ENABLE, str(OLD))
    cluster.run(5.0)
    member = slow.member
    assert (member.machine.version.current, member.saved_version, member.storage_version) == (OLD, OLD, NEW)
    batch = member.take_batch()
    assert member.storage_version == NEW
    slow.store.commit(batch)
    member.batch_committed(batch)
    assert member.storage_version == OLD


def test_the_version_rises_once_every_member_runs_the_newer_build() -> None:
    cluster = cluster_of((OLD, NEW), (OLD, NEW), (OLD,))
    assert versions(cluster) == {OLD}
    last = next(peer for peer in cluster.peers.values() if peer.member.machine.version.own == OLD)
    run_build(last, OLD, NEW)
    cluster.run(5.0)
    assert versions(cluster) == {NEW}


@pytest.mark.parametrize("started", [True, False])
def test_the_version_waits_for_an_unreachable_member_only_if_it_has_ever_started(started: bool) -> None:
    cluster = cluster_of((OLD,), (OLD,), (OLD,))
    gone = cluster.followers[0]
    if started:
        cluster.publish(gone, MemberInfo(gone.id, gone.name, ()))
    cluster.stop(gone)
    for peer in cluster.alive:
        run_build(peer, OLD, NEW)
    cluster.run(5.0)
    assert versions(cluster) == {OLD if started else NEW}


def test_outdated_version_change_is_ignored() -> None:
    version, batch = ClusterVersion((OLD, NEW, NEWER)), WriteBatch()
    version.step(Step(OLD, NEW), batch)
    version.step(Step(OLD, NEWER), batch)
    assert version.current == NEW
    version.step(Step(NEW, OLD), batch)
    assert version.current == NEW, "nobody has asked for a downgrade"
    version.begin_downgrade(OLD, batch)
    version.step(Step(NEW, NEWER), batch)
    assert version.current == NEW, "up, while it is to go down"


def test_new_entry_kinds_wait_for_the_cluster_version(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(entry.SINCE, Kind.ALARM, NEW)
    plain = PlainMember()
    plain.member.machine.version.understood = (OLD, NEW)
    outcomes: list[errors.ApiError | None] = []
    plain.member.propose(Kind.ALARM, b"", lambda outcome: outcomes.append(outcome.error))
    assert [str(error) for error in outcomes] == [
        f"etcdserver: ALARM needs version {NEW}, but the cluster is at {OLD}: it is upgraded once every member runs "
        "the newer build"
    ]
    VersionKeeper(plain.member).start()
    plain.run(3.0)
    plain.member.propose(Kind.ALARM, b"", lambda outcome: outcomes.append(outcome.error))
    plain.run(0.2)
    assert outcomes[1:] == [None]


def test_build_stops_before_an_unsupported_version_change() -> None:
    machine = PlainMember().member.machine
    machine.version.understood = (OLD,)
    before = machine.applied_index
    payload = encode_entry(Kind.CLUSTER_VERSION, 0, Step(OLD, NEW).encode())
    with pytest.raises(EntryError, match=f"the cluster is at version {NEW}, but this build has version {OLD}"):
        machine.apply(before + 1, 1, payload)
    assert machine.applied_index == before
    with pytest.raises(EntryError, match="unknown kind 63: upgrade this member"):
        machine.apply(before + 1, 1, payload[:1] + b"\x3f" + payload[2:])
    assert machine.applied_index == before


# Downgrades.


def test_downgrade_starts_immediately_and_ends_when_all_builds_are_older() -> None:
    """etcd server/etcdserver/version/monitor.go: decideClusterVersion, CancelDowngradeIfNeeded."""
    cluster = cluster_of(*[(OLD, NEW)] * 3)
    assert versions(cluster) == {NEW}
    assert downgrade(cluster, VALIDATE, "3.7") == str(NEW)
    assert downgrade(cluster, ENABLE, str(OLD)) == str(NEW)
    assert downgrade(cluster, ENABLE, str(OLD)) == refused(errors.InvalidDowngradeTargetVersion), "it has arrived there"
    cluster.run(5.0)
    assert versions(cluster) == {OLD}
    status = cluster.leader.start(STATUS, StatusRequest()).answer
    assert (status.downgradeInfo.enabled, status.downgradeInfo.targetVersion) == (True, str(OLD))
    for peer in cluster.peers.values():
        assert cluster.leader.member.machine.version.target == OLD
        run_build(peer, OLD)
    cluster.run(5.0)
    assert {peer.member.machine.version.target for peer in cluster.alive} == {None}
    assert versions(cluster) == {OLD}


@pytest.mark.parametrize(("asked", "reached"), [("3.7", NEW), (str(NEW), NEW), (str(OLD), OLD)])
def test_downgrade_goes_to_the_level_that_it_names_or_to_the_one_before(asked, reached) -> None:
    cluster = cluster_of(*[(OLD, NEW, NEW._replace(level=9))] * 3)
    assert downgrade(cluster, ENABLE, asked) == "3.7.9"
    cluster.run(5.0)
    assert versions(cluster) == {reached}


def test_lone_member_reports_a_downgrade_that_keeps_it_from_its_own_version() -> None:
    plain, warned = PlainMember(), []
    plain.member.host.warn = lambda event, **_: warned.append(event)
    run_build(plain, OLD, NEW)
    keeper = VersionKeeper(plain.member)
    keeper.raise_alone(lambda _: None)
    plain.settle()
    assert (plain.machine.version.current, warned) == (NEW, [])
    plain.call(DOWNGRADE, DowngradeRequest(action=ENABLE, version=str(OLD)))
    keeper.raise_alone(lambda _: None)
    assert warned == ["downgrade_pending"]


def test_cancelled_downgrade_restores_the_version() -> None:
    cluster = cluster_of(*[(OLD, NEW)] * 3)
    assert downgrade(cluster, ENABLE, "3.7") == str(NEW)
    cluster.run(5.0)
    assert versions(cluster) == {OLD}
    assert downgrade(cluster, CANCEL) == str(OLD)
    cluster.run(5.0)
    assert versions(cluster) == {NEW}


@pytest.mark.parametrize(
    ("version", "error"),
    [
        ("", errors.WrongDowngradeVersionFormat),
        ("three", errors.WrongDowngradeVersionFormat),
        ("3.6", errors.InvalidDowngradeTargetVersion),
        ("3.8", errors.InvalidDowngradeTargetVersion),
        ("3.9", errors.InvalidDowngradeTargetVersion),
    ],
)
def test_a_downgrade_goes_one_version_down_and_no_further(version: str, error: type[errors.ApiError]) -> None:
    cluster = cluster_of(*[(OLD, NEW, NEWER)] * 3)
    assert versions(cluster) == {NEWER}
    for action in (VALIDATE, ENABLE):
        assert downgrade(cluster, action, version) == refused(error)
    assert downgrade(cluster, VALIDATE, str(NEW)) == "3.8"


def test_oldest_version_cannot_be_downgraded() -> None:
    plain = PlainMember()
    for action in (VALIDATE, ENABLE):
        request = DowngradeRequest(action=action, version="3.6")
        assert plain.fails(DOWNGRADE, request) == refused(errors.InvalidDowngradeTargetVersion)
    assert plain.fails(DOWNGRADE, DowngradeRequest(action=9))[1] == errors.UnknownDowngradeAction.text
    assert plain.call(DOWNGRADE, DowngradeRequest(action=CANCEL)).version == str(OLD)


def test_a_second_downgrade_waits_for_the_first() -> None:
    version = ClusterVersion((OLD, NEW))
    version.current = NEW
    version.begin_downgrade(OLD, WriteBatch())
    with pytest.raises(errors.DowngradeInProcess):
        version.begin_downgrade(OLD, WriteBatch())
    assert encode_version(None) == bytes(6)


# Messages between members.


def test_unknown_peer_rpc_returns_an_error() -> None:
    """The link stays open: other peer RPCs and Raft's messages use it too."""
    cluster = PlainCluster(3)
    asker, asked = cluster.peers.values().__iter__(), cluster.leader
    sender = next(peer for peer in asker if peer is not asked)
    rpc = decode_peer_message(PeerRpc(asked.id, sender.id, 200, 7, b"").encode(), Message.decode)
    assert isinstance(rpc, PeerRpc)
    asked.member.receive_rpc(rpc)
    (answer,) = asked.member.take_rpcs()
    assert answer.refused
    assert answer.body.decode().endswith("does not support the peer RPC 200: upgrade it")

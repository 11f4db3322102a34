"""Auth in a cluster: a change that one member has acknowledged is valid at all, also for concurrent requests."""

from __future__ import annotations

import random
from functools import partial
from typing import Any

import pytest

from tests.kernel.member.auth_fakes import AUTH, FakePort
from tests.kernel.member.guarded_cluster import LOCAL_REQUESTS, PUT, GuardedCluster, local_tokens
from tests.kernel.member.plain import PlainCall, serve
from tests.kernel.member.plain_cluster import PlainCluster, PlainPeer
from tests.lib.server.pipeline.gated import install
from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.api.learner_policy import LearnerMode, LearnerPolicy
from trimaran.api.policy import Outcome, Verb, allow
from trimaran.member.base.config import MemberConfig
from trimaran.member.parts.peer_rpc_codec import PeerMethod, PeerRpc
from trimaran.state.entry import Kind

TIME_TO_LIVE = "/etcdserverpb.Lease/LeaseTimeToLive"


def cut_off(cluster: PlainCluster, peer: PlainPeer) -> None:
    """Lose all messages to and from the member."""
    cluster.lost = lambda sender, to, _message: peer.id in (sender, to)


def status(error: type[errors.ApiError]) -> tuple[int, str]:
    return int(error.code), error.text


def test_grant_applies_at_a_member_that_lags() -> None:
    """The member does not refuse because of old permissions: it catches up first."""
    guarded = GuardedCluster()
    cluster = guarded.cluster
    guarded.ask("RoleRevokePermission", guarded.revoke)
    behind = cluster.followers[0]
    cluster.run(1.0)
    cut_off(cluster, behind)
    guarded.ask("RoleGrantPermission", guarded.grant)
    assert behind.member.machine.auth.revision < cluster.leader.member.machine.auth.revision
    call = guarded.start(behind, PUT, pb.PutRequest(key=b"k1"), "u")
    assert call.status is None, "no refusal as long as it may not know all"
    cluster.lost = lambda *_: False
    cluster.finish([call])
    assert call.status == (0, "") or call.status == status(errors.AuthOldRevision)
    again = guarded.start(behind, PUT, pb.PutRequest(key=b"k1"), "u")
    cluster.finish([again])
    assert again.status == (0, "")


def test_write_forwarded_by_a_lagging_member_is_authorized_at_apply() -> None:
    guarded = GuardedCluster()
    cluster = guarded.cluster
    behind = cluster.followers[0]
    cluster.lost = lambda _sender, to, _message: to == behind.id  # it can send, but receives nothing
    guarded.ask("RoleRevokePermission", guarded.revoke)
    call = guarded.start(behind, PUT, pb.PutRequest(key=b"k1"), "u")
    cluster.settle()
    cluster.lost = lambda *_: False
    cluster.finish([call])
    assert call.status == status(errors.AuthOldRevision)
    assert cluster.leader.member.store.get(b"k1") is None


def with_leased_key() -> GuardedCluster:
    guarded = GuardedCluster()
    for kind, request in [
        (Kind.LEASE_GRANT, pb.LeaseGrantRequest(ID=7, TTL=100)),
        (Kind.PUT, pb.PutRequest(key=b"k1", lease=7)),
    ]:
        guarded.cluster.leader.member.propose(kind, request.SerializeToString(), lambda _: None)
    guarded.cluster.run(1.0)
    return guarded


def read_only_learner(guarded: GuardedCluster) -> PlainPeer:
    cluster = guarded.cluster
    cluster.run(6.0)  # until then, the links are too new for a change of the membership
    request = pb.MemberAddRequest(peerURLs=["http://learner:2380"], isLearner=True)
    cluster.finish([added := guarded.start(cluster.leader, "/etcdserverpb.Cluster/MemberAdd", request, "root")])
    learner = cluster.join("learner", added.answer.member.ID, LearnerPolicy(LearnerMode.READ_ONLY))
    serve(learner, auth=FakePort(given={"u": ("u", 1)}))
    assert learner.member.is_learner
    return learner


@pytest.mark.parametrize("has_policy", [False, True])
@pytest.mark.parametrize("role", ["follower", "learner"])
def test_lagging_member_does_not_reveal_a_leases_keys_after_a_revocation(role: str, has_policy: bool) -> None:
    guarded = with_leased_key()
    cluster = guarded.cluster
    behind = read_only_learner(guarded) if role == "learner" else cluster.followers[0]
    if has_policy:  # it allows the call itself, and leaves the keys to the stored roles
        install(behind, lambda _principal, action: allow("any call") if action.verb is Verb.CALL else None, "rbac")
    ask = partial(guarded.start, behind, TIME_TO_LIVE, pb.LeaseTimeToLiveRequest(ID=7, keys=True), "u")
    cluster.finish([allowed := ask()])
    assert list(allowed.answer.keys) == [b"k1"]
    cluster.lost = lambda sender, _to, message: sender == behind.id and isinstance(message, PeerRpc)
    in_flight = ask()  # the leader responds only to its repetition, after the revocation
    cluster.settle()
    cluster.lost = lambda _sender, to, message: to == behind.id and not isinstance(message, PeerRpc)
    guarded.ask("RoleRevokePermission", guarded.revoke)
    later = ask()
    cluster.run(0.7)
    cluster.lost = lambda *_: False
    cluster.finish([in_flight, later])
    assert in_flight.status == later.status == status(errors.PermissionDenied)


def test_request_for_a_leases_keys_can_be_cancelled_while_the_member_catches_up() -> None:
    guarded = with_leased_key()
    cluster = guarded.cluster
    behind = cluster.followers[0]
    observed = install(behind, "rbac").events
    cluster.lost = lambda _sender, to, message: to == behind.id and not isinstance(message, PeerRpc)
    request = pb.LeaseTimeToLiveRequest(ID=7, keys=True)
    cancelled, kept = (guarded.start(behind, TIME_TO_LIVE, request, "u") for _ in range(2))
    cluster.settle()
    assert behind.member.reads.waiting == 2
    cancelled.cancel()
    cluster.lost = lambda *_: False
    cluster.finish([kept])
    assert (cancelled.sent, list(kept.answer.keys)) == ([], [b"k1"])
    assert [event.outcome for event in observed] == [Outcome.CANCELLED, Outcome.OK]
    cluster.stop(behind)  # this would fail a call that is still registered
    assert cancelled.status is None


def test_password_change_invalidates_tokens_at_every_member() -> None:
    guarded = GuardedCluster()
    guarded.ask("UserChangePassword", pb.AuthUserChangePasswordRequest(name="u", password="new"))
    guarded.cluster.run(1.0)
    assert all(port.given.keys() == {"root"} for port in guarded.ports.values())


def test_snapshot_install_invalidates_tokens_and_ends_watches() -> None:
    guarded = GuardedCluster(MemberConfig(snapshot_count=10))
    cluster = guarded.cluster
    behind = cluster.followers[0]
    call = guarded.watch(behind, "u")
    cut_off(cluster, behind)
    guarded.ask("RoleRevokePermission", guarded.revoke)
    for _ in range(20):
        cluster.finish([guarded.start(cluster.leader, PUT, pb.PutRequest(key=b"k-after"), "root")])
    for peer in cluster.alive:
        if peer is not behind:
            peer.commit()
            peer.member.replication.truncate(peer.member.machine.applied_index)
    cluster.lost = lambda *_: False
    cluster.run(5.0)
    assert behind.member.store.get(b"k-after") is not None
    assert guarded.ports[behind.id].given == {}
    assert call.messages[-1].canceled
    assert not any(message.events for message in call.messages)


def sign_in(guarded: GuardedCluster, peer: PlainPeer) -> PlainCall:
    return peer.start(AUTH + "Authenticate", pb.AuthenticateRequest(name="u", password="u"), {})


def test_new_token_is_immediately_valid_at_all_members() -> None:
    guarded = local_tokens()
    cluster = guarded.cluster
    for peer in cluster.peers.values():
        call = sign_in(guarded, peer)
        cluster.settle()
        assert all(call.answer.token in port.given for port in guarded.ports.values())


@pytest.mark.parametrize("path", LOCAL_REQUESTS)
@pytest.mark.parametrize("is_signed", [True, False])
@pytest.mark.parametrize("knows_user", [True, False])
@pytest.mark.parametrize("lag", ["ends", "continues", "loses the leader"])
def test_lagging_member_does_not_refuse_the_token_of_a_new_user(path, is_signed, knows_user, lag):
    guarded = GuardedCluster() if is_signed else local_tokens()
    cluster = guarded.cluster
    for method, request in (
        ("/etcdserverpb.Lease/LeaseGrant", pb.LeaseGrantRequest(ID=7, TTL=600)),
        (PUT, pb.PutRequest(key=b"k", lease=7)),
    ):
        cluster.finish([guarded.start(cluster.leader, method, request, "root")])
    cluster.run(1.0)
    behind = cluster.followers[0]
    add_user = partial(guarded.ask, "UserAdd", pb.AuthUserAddRequest(name="new", password="new"))
    if knows_user:
        add_user()
        cluster.run(1.0)
    cluster.lost = lambda _sender, to, message: to == behind.id and not isinstance(message, PeerRpc)
    if not knows_user:
        add_user()
    guarded.ask("UserGrantRole", pb.AuthUserGrantRoleRequest(user="new", role="r"))
    login = cluster.leader.start(AUTH + "Authenticate", pb.AuthenticateRequest(name="new", password="new"), {})
    cluster.finish([login])
    if is_signed:
        guarded.ports[behind.id].given |= guarded.ports[cluster.leader.id].given
        guarded.ports[behind.id].tokens_survive = False
    if lag == "loses the leader":
        cluster.run(3.0)
        assert not behind.member.has_leader

    if path.endswith("Range"):
        call = guarded.start(behind, path, LOCAL_REQUESTS[path], login.answer.token)
    else:
        call, handler = behind.stream(path, guarded.metadata(login.answer.token))
        handler.on_message(LOCAL_REQUESTS[path].SerializeToString())
    if lag != "continues":
        cluster.lost = lambda *_: False
    cluster.run(10.0)
    if lag == "ends":
        assert call.status in (None, (0, ""))
        assert [getattr(message, "canceled", False) for message in call.messages] == [False]
    else:
        assert call.status[0] == errors.StatusCode.UNAVAILABLE


def test_unresponsive_member_does_not_block_sign_in() -> None:
    guarded = local_tokens()
    cluster = guarded.cluster
    cut_off(cluster, cluster.followers[0])
    call = sign_in(guarded, cluster.leader)
    cluster.finish([call], within_s=1.0)
    assert call.status == (0, "")


@pytest.mark.parametrize(
    "name",
    ["UserChangePassword", "UserDelete", "AuthDisable"],
)
def test_member_does_not_adopt_an_invalidated_token(name: str) -> None:
    """The token comes from a member that did not know of the change yet."""
    guarded = local_tokens()
    cluster = guarded.cluster
    giver = cluster.followers[0]
    late: list[PeerRpc] = []

    def lost(_sender: int, _to: int, message: Any) -> bool:
        if isinstance(message, PeerRpc) and message.method is PeerMethod.TOKEN_GIVEN and not message.is_response:
            late.append(message)
            return True
        return False

    cluster.lost = lost
    call = sign_in(guarded, giver)
    cluster.settle()
    assert len(late) == 2
    cluster.lost = lambda *_: False
    requests = {
        "UserChangePassword": pb.AuthUserChangePasswordRequest(name="u", password="new"),
        "UserDelete": pb.AuthUserDeleteRequest(name="u"),
        "AuthDisable": pb.AuthDisableRequest(),
    }
    guarded.ask(name, requests[name])
    if name == "AuthDisable":
        guarded.ask("AuthEnable", pb.AuthEnableRequest())
    for rpc in late:
        cluster.peers[rpc.to].member.receive_rpc(rpc)
    cluster.finish([call])
    token = call.answer.token
    assert not any(token in port.given for port in guarded.ports.values())


@pytest.mark.parametrize("seed", range(8))
def test_between_a_revocation_and_the_next_grant_a_user_writes_nothing_and_sees_nothing(seed: int) -> None:
    """The user's writes and the changes of its permissions run at all members at once; some messages are lost."""
    guarded = GuardedCluster(seed=seed)
    cluster, chance = guarded.cluster, random.Random(seed)
    peers = list(cluster.peers.values())
    cluster.lost = lambda *_: chance.random() < 0.02
    forbidden: list[tuple[int, int]] = []
    writes: list[PlainCall] = []
    watches: list[PlainCall] = []

    def write(user: str) -> None:
        for _ in range(chance.randrange(1, 6)):
            request = pb.PutRequest(key=b"k%d" % chance.randrange(3), value=user.encode())
            writes.append(guarded.start(chance.choice(peers), PUT, request, user))

    for _ in range(6):
        watches += [guarded.watch(peer, "u") for peer in peers]
        changes = []
        for name, request in (("RoleRevokePermission", guarded.revoke), ("RoleGrantPermission", guarded.grant)):
            write("u")
            write("root")
            changes.append(guarded.start(chance.choice(peers), AUTH + name, request, "root"))
            write("u")
            write("root")
            cluster.finish([changes[-1]])
        revoked, granted = changes
        if revoked.status == (0, "") and granted.status == (0, ""):
            forbidden.append((revoked.answer.header.revision, granted.answer.header.revision))
    cluster.finish(writes)
    cluster.lost = lambda *_: False
    cluster.run(2.0)
    assert len(forbidden) >= 3

    def in_between(revision: int) -> bool:
        return any(low < revision <= high for low, high in forbidden)

    users = [call.answer.header.revision for call in writes if call.metadata["token"] == "u" and call.status == (0, "")]
    assert users, "some of them were in time"
    assert not [revision for revision in users if in_between(revision)]
    seen = [event.kv for call in watches for message in call.messages for event in message.events]
    assert seen
    assert not [kv for kv in seen if in_between(kv.mod_revision)]
    denied = [
        call for call in writes if call.status in (status(errors.AuthOldRevision), status(errors.PermissionDenied))
    ]
    assert denied, "some of them were not"

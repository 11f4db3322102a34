"""A member that has missed a new user, a password or a login catches up, instead of refusing the token."""

from contextlib import nullcontext

import pytest
from google.protobuf.json_format import ParseDict
from google.protobuf.struct_pb2 import Struct

from tests.kernel.member.plain import PlainCall
from tests.plugins.auth.keys import key_files
from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran_can_i import PATH as CAN_I
from trimaran_testing.sim.access import APP, PASSWORD, ROOT
from trimaran_testing.sim.plan_types import Features
from trimaran_testing.sim.script import scripted

CHANGES = {
    "new": {
        "Auth/UserAdd": pb.AuthUserAddRequest(name="new", password=PASSWORD),
        "Auth/UserGrantRole": pb.AuthUserGrantRoleRequest(user="new", role=APP),
    },
    APP: {"Auth/UserChangePassword": pb.AuthUserChangePasswordRequest(name=APP, password=PASSWORD)},
}


def log_in(cluster, name):
    return cluster.rpc("Auth/Authenticate", pb.AuthenticateRequest(name=name, password=PASSWORD)).token


@pytest.mark.parametrize("features", [Features(auth=True), Features(auth=True, encrypted=True, policy=True)], ids=str)
@pytest.mark.parametrize("tokens", ["simple", "jwt"])
@pytest.mark.parametrize("user", CHANGES)
def test_lagging_learner_accepts_a_new_token(tmp_path, features, tokens, user):
    if tokens == "jwt":
        tokens += f",priv-key={key_files(tmp_path, 'EdDSA')[0]}"
    with scripted(features=features, auth_token=tokens, strict_reconfig_check=False) as cluster:
        learner = cluster.add_member(learner=True)
        cluster.start(learner)
        cluster.run_until(lambda: learner.member.machine.auth.enabled)
        cluster.hang_disk(learner)
        for name, request in CHANGES[user].items():
            cluster.wait(cluster.send_rpc(name, request, cluster.leader(), token=log_in(cluster, ROOT)))

        token = log_in(cluster, user)
        read = cluster.send_rpc("KV/Range", pb.RangeRequest(key=b"k", serializable=True), learner, token=token)
        cluster.run(seconds=0.2)
        assert learner.member.machine.auth.revision < cluster.leader().member.machine.auth.revision
        assert not read.is_over
        cluster.heal()
        assert cluster.wait(read).header.member_id == learner.id


@pytest.mark.parametrize("isolated_s", [0.01, 5], ids=["read fails", "no leader"])
def test_service_on_an_isolated_member_asks_for_a_retry(isolated_s):
    with scripted(features=Features(auth=True), services=("can_i",)) as cluster:
        behind = cluster.followers()[0]
        cluster.run_until(lambda: behind.member.machine.auth.enabled)
        cluster.isolate(behind)
        cluster.run(seconds=isolated_s)
        call = PlainCall(CAN_I, {"token": log_in(cluster, APP)})
        request = ParseDict({"verb": "admin"}, Struct()).SerializeToString()
        assert behind.member.has_leader == (isolated_s < 1)
        behind.enter(behind.life, behind.node.methods[CAN_I].start, call, request)
        assert cluster.run_until(lambda: call.status) == (errors.StatusCode.UNAVAILABLE, errors.TokenPending.text)


@pytest.mark.parametrize("features", [Features(auth=True), Features(auth=True, encrypted=True, policy=True)], ids=str)
@pytest.mark.parametrize("absence", ["restart", "partition", "snapshot"])
def test_learner_accepts_a_token_from_a_login_that_it_missed(features, absence):
    settings = {"snapshot_count": 5, "snapshot_catchup_entries": 1} if absence == "snapshot" else {}
    with scripted(features=features, auth_token="simple", strict_reconfig_check=False, **settings) as cluster:
        learner = cluster.add_member(learner=True)
        cluster.start(learner)
        cluster.run_until(lambda: learner.member.machine.auth.enabled)
        (cluster.crash if absence == "restart" else cluster.isolate)(learner)
        cluster.run_until(lambda: learner.id not in cluster.leader().member.linked_since)
        token = log_in(cluster, APP)
        for _ in range(30):
            cluster.wait(cluster.send_rpc("KV/Put", pb.PutRequest(key=b"k"), cluster.leader(), token=token))
        cluster.run(seconds=5)
        cluster.heal()
        if absence == "restart":
            cluster.start(learner)
        cluster.run_until(lambda: learner.member.store.revision == cluster.leader().member.store.revision)

        read = cluster.send_rpc("KV/Range", pb.RangeRequest(key=b"k", serializable=True), learner, token=token)
        assert cluster.wait(read).kvs[0].version == 30


@pytest.mark.parametrize("ttl_s", [1, 60], ids=["expired", "valid"])
def test_token_from_a_login_during_a_pause_keeps_its_expiry(ttl_s):
    with scripted(features=Features(auth=True), auth_token="simple", auth_token_ttl_s=ttl_s) as cluster:
        paused = cluster.followers()[0]
        cluster.run_until(lambda: paused.member.machine.auth.enabled)
        cluster.pause(paused, seconds=2)
        token = log_in(cluster, APP)
        cluster.run(seconds=1.7)
        for host in (paused, cluster.leader()):
            with pytest.raises(errors.InvalidAuthToken) if ttl_s == 1 else nullcontext():
                cluster.wait(cluster.send_rpc("KV/Put", pb.PutRequest(key=b"k"), host, token=token))

"""A member asks the others for a token that it does not know, and never revives a revoked one."""

import pytest

from tests.kernel.member.guarded_cluster import LOCAL_REQUESTS, PUT, local_tokens
from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.member.parts.peer_rpc_codec import PeerMethod, PeerRpc
from trimaran_users.token_lookup import LOOKUPS_PER_S

OK = (0, "")
INVALID = (errors.InvalidAuthToken.code, errors.InvalidAuthToken.text)
PENDING = (errors.TokenPending.code, errors.TokenPending.text)
RANGE = "/etcdserverpb.KV/Range"


class Scene:
    """Only `holder` knows the token "missed". Clients call `asker`."""

    def __init__(self):
        self.guarded = local_tokens()
        self.cluster = self.guarded.cluster
        self.asker, self.holder = self.cluster.followers
        self.guarded.ports[self.holder.id].given["missed"] = ("u", 1)

    def put(self, token="missed"):
        return self.guarded.start(self.asker, PUT, pb.PutRequest(key=b"k"), token)

    def status(self, call):
        self.cluster.finish([call], within_s=1.0)
        return call.status

    def hold_responses(self, peer):
        held = []

        def lost(sender, _to, message):
            is_held = sender == peer.id and isinstance(message, PeerRpc) and message.method is PeerMethod.TOKEN_LOOKUP
            if is_held:
                held.append(message)
            return is_held

        self.cluster.lost = lost
        return held

    def change_password(self):
        self.guarded.ask("UserChangePassword", pb.AuthUserChangePasswordRequest(name="u", password="new"))


@pytest.fixture
def scene():
    return Scene()


@pytest.mark.parametrize("path", sorted(LOCAL_REQUESTS.keys() - {RANGE}))
def test_stream_accepts_a_missed_token(scene, path):
    call, handler = scene.asker.stream(path, {"authorization": "Bearer missed"})
    handler.on_message(LOCAL_REQUESTS[path].SerializeToString())
    scene.cluster.run(1.0)
    assert call.status is None
    assert [getattr(message, "canceled", False) for message in call.messages] == [False]


def test_concurrent_requests_share_a_lookup_that_outlives_the_first(scene):
    held = scene.hold_responses(scene.holder)
    first, *others = [scene.put() for _ in range(5)]
    scene.cluster.settle()
    first.cancel()
    (response,) = held
    scene.asker.member.receive_rpc(response)
    assert [scene.status(call) for call in others] == [OK] * 4


def test_silent_member_does_not_delay_a_valid_token_or_hide_an_invalid_one(scene):
    scene.hold_responses(scene.cluster.leader)
    valid, invalid = scene.put(), scene.put("expired")
    scene.cluster.settle()
    assert valid.status == OK
    assert scene.status(invalid) == INVALID


@pytest.mark.parametrize("lag_ends", [True, False])
def test_lagging_member_does_not_confirm_a_revoked_token(scene, lag_ends):
    scene.cluster.lost = lambda _sender, to, message: to == scene.holder.id and not isinstance(message, PeerRpc)
    scene.change_password()
    call = scene.put()
    scene.cluster.settle()
    assert "missed" in scene.guarded.ports[scene.holder.id].given
    if lag_ends:
        scene.cluster.lost = lambda *_: False
    assert scene.status(call) == INVALID


def test_confirmation_from_before_a_revocation_is_discarded(scene):
    held = scene.hold_responses(scene.holder)
    call = scene.put()
    scene.cluster.settle()
    scene.change_password()
    scene.asker.member.receive_rpc(held[0])
    assert scene.status(call) == PENDING
    assert scene.status(scene.put()) == INVALID


@pytest.mark.parametrize(
    ("body", "refused"),
    [(b"short", False), (bytes(8) + b"\xff", False), (b"ApiError member 1 does not support the peer RPC 20", True)],
    ids=["truncated", "not text", "older release"],
)
def test_unusable_response_confirms_nothing(scene, body, refused):
    held = scene.hold_responses(scene.holder)
    call = scene.put()
    scene.cluster.settle()
    scene.asker.member.receive_rpc(held[0]._replace(body=body, refused=refused))
    assert scene.status(call) == INVALID


@pytest.mark.parametrize(
    "token", ["x" * 257, "\udcff", "Basic dTpw", "e30.e30.c2ln"], ids=["long", "not ASCII", "basic", "jwt"]
)
def test_token_of_another_kind_is_not_sent(scene, token):
    held = scene.hold_responses(scene.holder)
    assert scene.status(scene.put(token)) == INVALID
    assert not held


@pytest.mark.parametrize("distinct", [1, LOOKUPS_PER_S + 10])
def test_lookups_per_second_are_limited(scene, distinct):
    held = scene.hold_responses(scene.holder)
    for number in range(LOOKUPS_PER_S + 10):
        call = scene.put(f"unknown-{number % distinct}")
        scene.cluster.settle()
        scene.asker.member.receive_rpc(held[-1])
        assert call.status == INVALID
    assert len(held) == min(distinct, LOOKUPS_PER_S)

    scene.cluster.lost = lambda *_: False
    scene.guarded.ports[scene.holder.id].given["unknown-0"] = ("u", 1)
    scene.cluster.run(1.5)
    assert scene.status(scene.put("unknown-0")) == OK


def test_read_is_retried_if_a_snapshot_drops_its_token(scene):
    read = scene.guarded.start(scene.asker, RANGE, pb.RangeRequest(key=b"k"), "u")
    scene.asker.member._auth_changed([None])  # as the installation of a snapshot does
    assert scene.status(read) == PENDING
    assert scene.status(scene.put("u")) == OK


def test_read_is_refused_if_its_token_is_revoked(scene):
    read = scene.guarded.start(scene.asker, RANGE, pb.RangeRequest(key=b"k"), "u")
    scene.asker.member._auth_changed(["u"])
    assert scene.status(read) == INVALID


@pytest.mark.source
def test_confirmation_from_before_a_pause_is_discarded(scene, monkeypatch):
    held, member = scene.hold_responses(scene.holder), scene.asker.member
    call = scene.put()
    scene.cluster.settle()
    monkeypatch.setattr(member.host, "now", lambda: member.timers.now + 600)
    member.receive_rpc(held[0])
    assert call.status == PENDING

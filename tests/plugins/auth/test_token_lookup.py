"""A member asks the others for a token that it does not know, and never revives a revoked one."""

import pytest

from tests.kernel.member.guarded_cluster import LOCAL_REQUESTS, PUT, local_tokens
from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.member.parts.peer_rpc_codec import PeerMethod, PeerRpc
from trimaran_server.services.auth.token_lookup import BATCH_BYTES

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
    ("change", "refused"),
    [
        (lambda body: body[:5], False),
        (lambda body: body[:-1], False),
        (lambda body: body[:-1] + b"\xff", False),
        (lambda body: body.replace(b"missed", b"absent"), False),
        (lambda _: b"ApiError member 1 does not support the peer RPC 20", True),
    ],
    ids=["truncated head", "truncated user", "not text", "another token", "refusal"],
)
def test_unusable_response_confirms_nothing(scene, change, refused):
    held = scene.hold_responses(scene.holder)
    call = scene.put()
    scene.cluster.settle()
    scene.asker.member.receive_rpc(held[0]._replace(body=change(held[0].body), refused=refused))
    assert scene.status(call) == INVALID


@pytest.mark.parametrize(
    "token", ["x" * 257, "\udcff", "Basic dTpw", "e30.e30.c2ln"], ids=["long", "not ASCII", "basic", "jwt"]
)
def test_token_of_another_kind_is_not_sent(scene, token):
    held = scene.hold_responses(scene.holder)
    assert scene.status(scene.put(token)) == INVALID
    assert not held


def test_missing_token_is_remembered_briefly(scene):
    assert scene.status(scene.put("unknown")) == INVALID
    held = scene.hold_responses(scene.holder)
    assert scene.status(scene.put("unknown")) == INVALID
    assert not held

    scene.cluster.lost = lambda *_: False
    scene.guarded.ports[scene.holder.id].given["unknown"] = ("u", 1)
    scene.cluster.run(1.5)
    assert scene.status(scene.put("unknown")) == OK


def test_many_tokens_share_a_batch_and_no_valid_one_is_refused(scene):
    tokens = [f"{number:031}" for number in range(BATCH_BYTES // 32)]
    scene.guarded.ports[scene.holder.id].given.update(dict.fromkeys(tokens[::2], ("u", 1)))
    held = scene.hold_responses(scene.cluster.leader)
    first, *batch, excess = [scene.put(token) for token in ("first", *tokens, "missed")]
    scene.cluster.run(0.3)
    assert [call.status for call in batch] == [OK, None] * (len(tokens) // 2)
    assert {scene.status(call) for call in (first, *batch[1::2])} == {INVALID}
    assert len(held) == 2
    assert excess.status == PENDING
    assert scene.status(scene.put()) == OK


def test_queued_token_that_is_revoked_is_refused(scene):
    scene.put("first")
    queued = scene.put()
    scene.cluster.settle()
    assert queued.status is None
    scene.change_password()
    assert scene.status(queued) == INVALID


def test_confirmation_after_the_timeout_is_ignored(scene):
    held = scene.hold_responses(scene.holder)
    assert scene.status(scene.put()) == INVALID
    scene.asker.member.receive_rpc(held[0])
    assert "missed" not in scene.guarded.ports[scene.asker.id].given


def test_stop_ends_sent_and_queued_lookups(scene):
    scene.hold_responses(scene.holder)
    calls = [scene.put(), scene.put("queued")]
    scene.cluster.settle()
    scene.asker.member.stop(errors.Stopped())
    assert [call.status for call in calls] == [(errors.Stopped.code, errors.Stopped.text)] * 2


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
@pytest.mark.parametrize("first", ["response", "timeout"])
def test_lookup_that_spans_a_pause_invites_a_retry(scene, monkeypatch, first):
    held, member = scene.hold_responses(scene.holder), scene.asker.member
    call = scene.put()
    scene.cluster.settle()
    monkeypatch.setattr(member.host, "now", lambda: member.timers.now + 600)
    if first == "timeout":
        for _ in range(2):
            member.timers.run(member.host.now())
    member.receive_rpc(held[0])
    assert call.status == PENDING


@pytest.mark.source
def test_lookup_just_before_a_late_tick_gets_its_full_time(scene, monkeypatch):
    held, member = scene.hold_responses(scene.holder), scene.asker.member
    now = member.timers.now + 0.9
    monkeypatch.setattr(member.host, "now", lambda: now)
    call = scene.put()
    scene.cluster.settle()
    member.timers.run(now)
    member.timers.run(now + 0.1)
    member.receive_rpc(held[0])
    scene.cluster.settle()
    assert call.status == OK


def test_response_that_arrived_during_a_short_pause_counts(scene):
    held, member = scene.hold_responses(scene.holder), scene.asker.member
    call = scene.put()
    scene.cluster.settle()
    member.timers.run(member.timers.now + 0.9)
    member.receive_rpc(held[0])
    scene.cluster.settle()
    assert call.status == OK


def test_lookup_that_an_election_interrupts_invites_a_retry(scene):
    scene.hold_responses(scene.holder)
    call = scene.put()
    scene.cluster.settle()
    scene.asker.member.peer_rpcs.leader_lost(scene.holder.id)
    assert call.status == PENDING
    scene.cluster.lost = lambda *_: False
    assert scene.status(scene.put()) == OK

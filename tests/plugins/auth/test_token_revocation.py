"""A revoked token is refused by every member, and no member that has missed the revocation brings it back."""

import json
from base64 import urlsafe_b64encode

import pytest

from tests.kernel.member.auth_fakes import FakePort
from tests.kernel.member.guarded_cluster import PUT, GuardedCluster, local_tokens
from tests.kernel.member.plain import serve
from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.member.parts.peer_rpc_codec import PeerMethod, PeerRpc
from trimaran_server.services.auth import token_revocation
from trimaran_server.services.auth.token_revocation import RESEND_S, REVOKE_PATH, REVOKED_MAX

OK = (0, "")
INVALID = (errors.InvalidAuthToken.code, errors.InvalidAuthToken.text)


@pytest.fixture
def guarded():
    return local_tokens()


def ask(guarded, peer, token, path=PUT):
    request = pb.PutRequest(key=b"k") if path == PUT else pb.RevokeTokenRequest()
    call = guarded.start(peer, path, request, token)
    guarded.cluster.finish([call])
    return call


def is_revocation(message):
    return isinstance(message, PeerRpc) and message.method is PeerMethod.TOKENS_REVOKED


def statuses(guarded, token):
    return [ask(guarded, peer, token).status for peer in guarded.cluster.alive]


def test_only_that_token_and_its_watches_end(guarded):
    for port in guarded.ports.values():
        port.given["other"] = ("u", 1)
    here, there = guarded.cluster.followers
    ended, kept = guarded.watch(there, "u"), guarded.watch(there, "other")
    assert statuses(guarded, "u") == [OK] * 3
    assert not ask(guarded, here, "u", REVOKE_PATH).answer.unconfirmed
    assert (ended.status, kept.status) == (INVALID, None)
    assert statuses(guarded, "u") == [INVALID] * 3
    assert statuses(guarded, "other") == [OK] * 3


def test_member_that_has_missed_it_is_named_and_told_later(guarded):
    cluster = guarded.cluster
    here, deaf = cluster.followers
    cluster.lost = lambda _sender, to, message: to == deaf.id and is_revocation(message)
    assert ask(guarded, here, "u", REVOKE_PATH).answer.unconfirmed == [deaf.id]
    cluster.run(3 * RESEND_S)
    assert [ask(guarded, peer, "u").status for peer in (deaf, here)] == [OK, INVALID]
    cluster.lost = lambda *_: False
    cluster.run(8 * RESEND_S)
    assert statuses(guarded, "u") == [INVALID] * 3


def test_revocations_that_are_confirmed_are_repeated_only_on_a_new_link(guarded):
    def sent_within(seconds):
        cluster.carried.clear()
        cluster.run(seconds)
        return any(map(is_revocation, cluster.carried))

    cluster = guarded.cluster
    here, restarted = cluster.followers
    ask(guarded, here, "u", REVOKE_PATH)
    cluster.run(3 * RESEND_S)
    assert not sent_within(10 * RESEND_S)
    here.member.link_up(restarted.id)
    assert sent_within(2 * RESEND_S)


def test_token_that_only_another_member_knows_is_revoked(guarded):
    here, holder = guarded.cluster.followers
    guarded.ports[holder.id].given["missed"] = ("u", 1)
    assert ask(guarded, here, "missed", REVOKE_PATH).status == OK
    assert statuses(guarded, "missed") == [INVALID] * 3


def signed(guarded, name, ttl_s=60, signature="signature", user="u"):
    """A JSON Web Token that all members accept."""
    claims = {"jti": name, "exp": int(guarded.cluster.leader.member.host.unix_time()) + ttl_s}
    token = f"eyJ.{urlsafe_b64encode(json.dumps(claims).encode()).decode().rstrip('=')}.{signature}"
    for port in guarded.ports.values():
        port.given[token] = (user, 1)
    return token


def test_signed_token_and_its_watches_end_whatever_its_signature():
    guarded = GuardedCluster()
    here, there = guarded.cluster.followers
    token, twin, other = signed(guarded, "a"), signed(guarded, "a", signature="twin"), signed(guarded, "b")
    watch = guarded.watch(there, token)
    assert statuses(guarded, twin) == [OK] * 3
    assert ask(guarded, here, token, REVOKE_PATH).status == OK
    assert watch.status == INVALID
    assert statuses(guarded, token) + statuses(guarded, twin) == [INVALID] * 6
    assert statuses(guarded, other) == [OK] * 3


def test_revoked_token_is_not_accepted_as_a_password():
    guarded = GuardedCluster()
    leader, token = guarded.cluster.leader, signed(guarded, "a")
    request = pb.AuthenticateRequest(name="u", password=token)
    assert guarded.ask("Authenticate", request).token == token
    ask(guarded, leader, token, REVOKE_PATH)
    login = leader.start("/etcdserverpb.Auth/Authenticate", request, {})
    guarded.cluster.finish([login])
    assert login.status == (errors.AuthFailed.code, errors.AuthFailed.text)


def test_signed_tokens_stay_revoked_until_they_expire_and_only_then_make_room(monkeypatch):
    monkeypatch.setattr(token_revocation, "REVOKED_MAX", 2)
    monkeypatch.setattr(token_revocation, "_FEW_TOKENS", 1)
    guarded = GuardedCluster()
    leader = guarded.cluster.leader
    lasting, expiring, last = signed(guarded, "a", 3600), signed(guarded, "b", -280), signed(guarded, "c", 3600)
    assert [ask(guarded, leader, token, REVOKE_PATH).status for token in (lasting, expiring)] == [OK] * 2
    guarded.cluster.run(3 * RESEND_S)
    assert "too many signed tokens" in ask(guarded, leader, last, REVOKE_PATH).status[1]
    assert statuses(guarded, expiring) == [INVALID] * 3  # a plugin's leeway may be 300 s
    guarded.cluster.run(20)
    assert ask(guarded, leader, last, REVOKE_PATH).status == OK
    assert statuses(guarded, lasting) + statuses(guarded, last) == [INVALID] * 6


def test_user_who_fills_the_list_of_signed_tokens_blocks_no_other_logout(monkeypatch):
    monkeypatch.setattr(token_revocation, "REVOKED_MAX", 2)
    monkeypatch.setattr(token_revocation, "_FEW_TOKENS", 1)
    guarded = GuardedCluster()
    tokens = [*(signed(guarded, name) for name in "abc"), *(signed(guarded, name, user="root") for name in "de")]
    revoked = [ask(guarded, guarded.cluster.leader, token, REVOKE_PATH).status == OK for token in tokens]
    assert revoked == [True, True, False, True, False]


def test_token_of_another_kind_is_refused_with_the_reason():
    guarded = GuardedCluster()
    assert "cannot be revoked" in ask(guarded, guarded.cluster.leader, "u", REVOKE_PATH).status[1]


def test_many_logouts_revive_no_token_and_end_no_other_users(guarded):
    leader = guarded.cluster.leader
    guarded.ports[leader.id].given["root 2"] = ("root", 1)
    ask(guarded, leader, "root 2", REVOKE_PATH)
    for number in range(REVOKED_MAX + 1):
        guarded.ports[leader.id].given[f"u{number}"] = ("u", 1)
        assert ask(guarded, leader, f"u{number}", REVOKE_PATH).status == OK
    for token in ("u0", f"u{REVOKED_MAX - 1}", "root 2"):
        assert statuses(guarded, token) == [INVALID] * 3
    assert statuses(guarded, "root") == [OK] * 3


def log_out_often(guarded, peer, numbers, user_of):
    for number in numbers:
        guarded.ports[peer.id].given[f"t{number}"] = (user_of(number), 1)
        call = guarded.start(peer, REVOKE_PATH, pb.RevokeTokenRequest(), f"t{number}")
        guarded.cluster.settle()
    guarded.cluster.finish([call])
    assert call.status == OK


@pytest.mark.parametrize("user_of", [lambda _: "u", "user {}".format], ids=["one user", "many users"])
def test_no_number_of_logouts_lets_a_member_that_has_missed_one_bring_the_token_back(guarded, user_of, monkeypatch):
    monkeypatch.setattr(token_revocation, "REVOKED_MAX", limit := 16)
    cluster = guarded.cluster
    here, deaf = cluster.followers
    log_out_often(guarded, here, range(limit), user_of)
    cluster.run(2 * RESEND_S)
    cluster.lost = lambda sender, to, message: is_revocation(message) and deaf.id in (sender, to)
    ask(guarded, here, "u", REVOKE_PATH)
    log_out_often(guarded, here, range(limit, 2 * limit - 1), user_of)
    assert "too many logouts" in ask(guarded, here, "root", REVOKE_PATH).status[1]
    assert [ask(guarded, peer, "u").status for peer in (deaf, here)] == [OK, INVALID]
    cluster.lost = lambda *_: False
    cluster.run(10 * RESEND_S)
    log_out_often(guarded, here, range(2 * limit, 4 * limit), user_of)
    cluster.run(10 * RESEND_S)
    assert statuses(guarded, "u") == [INVALID] * 3
    assert statuses(guarded, "root") == [OK] * 3
    cluster.carried.clear()
    cluster.run(10 * RESEND_S)
    assert not any(map(is_revocation, cluster.carried))


def test_logouts_that_wait_for_a_member_end_no_other_users_session(guarded, monkeypatch):
    monkeypatch.setattr(token_revocation, "REVOKED_MAX", limit := 16)
    here, down = guarded.cluster.followers
    log_out_often(guarded, here, [limit], lambda _: "root")
    guarded.cluster.run(2 * RESEND_S)
    guarded.cluster.stop(down)
    log_out_often(guarded, here, range(limit), lambda _: "u")
    assert statuses(guarded, "root") == [OK] * 2


def test_revocation_outlives_the_member_that_took_it(guarded):
    cluster = guarded.cluster
    here, deaf = cluster.followers
    cluster.lost = lambda sender, to, message: (sender, to) == (here.id, deaf.id) and is_revocation(message)
    assert ask(guarded, here, "u", REVOKE_PATH).answer.unconfirmed == [deaf.id]
    cluster.stop(here)
    cluster.run(2 * RESEND_S)
    assert statuses(guarded, "u") == [INVALID] * 2


def test_cancelled_call_still_reaches_every_member(guarded):
    cluster = guarded.cluster
    here, deaf = cluster.followers
    cluster.lost = lambda _sender, to, message: to == deaf.id and is_revocation(message)
    call = guarded.start(here, REVOKE_PATH, pb.RevokeTokenRequest(), "u")
    cluster.settle()
    assert call.status is None
    call.cancel()
    cluster.lost = lambda *_: False
    cluster.run(8 * RESEND_S)
    assert statuses(guarded, "u") == [INVALID] * 3


def test_learner_takes_a_logout_and_learns_of_others(guarded):
    cluster = guarded.cluster
    cluster.run(6.0)  # until it counts as healthy
    request = pb.MemberAddRequest(peerURLs=["http://learner:2380"], isLearner=True)
    adding = guarded.start(cluster.leader, "/etcdserverpb.Cluster/MemberAdd", request, "root")
    cluster.finish([adding])
    learner = cluster.join("learner", adding.answer.member.ID)
    given = {"u": ("u", 1), "other": ("u", 1)}
    serve(learner, auth=FakePort(tokens_local=True, given=dict(given)))
    guarded.ports[cluster.leader.id].given |= given
    for peer, token in ((learner, "u"), (cluster.leader, "other")):
        answer = ask(guarded, peer, token, REVOKE_PATH).answer
        assert not answer.unconfirmed
        assert [ask(guarded, each, token, REVOKE_PATH).status for each in cluster.alive] == [INVALID] * 4

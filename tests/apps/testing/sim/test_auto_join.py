"""`--initial-cluster-state auto` under simulated faults, and its rule for founding a cluster in every situation."""

import itertools

import pytest

from tests.apps.testing.sim.plans import seeds_with
from tests.kernel.member.plain import PlainMember
from tests.system.mutations.inject import Mutation, mutated
from trimaran.member.parts.peer_rpc_codec import PeerMethod
from trimaran_server.autojoin.admission import Admission
from trimaran_server.autojoin.protocol import Found, JoinRequest, JoinResponse, Newcomer, Standing
from trimaran_testing.sim.plan import make_plan
from trimaran_testing.sim.plan_types import RunSettings
from trimaran_testing.sim.run import run

FOUNDERS = {name: (f"http://{name}:2380",) for name in "abc"}


def newcomer(name="a", token="t", *, has_listened=True):
    made = Newcomer(JoinRequest(token, name, (f"http://{name}:2380",), 1), FOUNDERS)
    made.has_listened = has_listened
    return made


def test_cluster_is_founded_only_if_every_other_founder_is_empty():
    others = {
        "empty": newcomer("b").respond(),
        "silent": None,
        "starting": newcomer("b", has_listened=False).respond(),
        "other token": newcomer("b", "other").respond(),
        "misnamed": newcomer("z").respond(),
        "running": JoinResponse(Standing.RUNNING, "no leader"),
    }
    founding = []
    for b, c, has_listened, name in itertools.product(others, others, (False, True), "az"):
        responses = {FOUNDERS[each][0]: others[how] for each, how in (("b", b), ("c", c)) if others[how]}
        if isinstance(newcomer(name, has_listened=has_listened).conclude(responses), Found):
            founding.append((b, c, has_listened, name))
    assert founding == [("empty", "empty", True, "a")]


@pytest.mark.parametrize("evidence", ["a response", "a member that is no founder dials"])
def test_evidence_of_a_cluster_never_expires(evidence):
    own = newcomer()
    if evidence == "a response":
        own.conclude({FOUNDERS["b"][0]: JoinResponse(Standing.RUNNING)})
    else:
        own.dialed_by(0x1234)
    assert not isinstance(own.conclude({FOUNDERS[name][0]: newcomer(name).respond() for name in "bc"}), Found)
    assert own.respond().standing is Standing.UNSURE


@pytest.mark.long
@pytest.mark.parametrize("members", [3, 5])
def test_wiped_members_rejoin_under_faults(members):
    settings = RunSettings(members, auto_join=True, recipes=False)
    unseen = {"loses its volume", "member_replaced", "impostor0 waiting_to_join"}
    # A fault does nothing if the cluster could not survive it, so three seeds may not be enough.
    for runs, seed in enumerate(itertools.islice(seeds_with(settings, "wipe", "impostor"), 12), 1):
        report = run(seed, settings, trace=True)
        assert report.violation is None, f"seed {seed}"
        unseen = {event for event in unseen if not any(event in line for line in report.trace)}
        if runs >= 3 and not unseen:
            break
    assert not unseen


def test_only_one_of_two_simultaneous_newcomers_with_one_name_is_admitted():
    plain, results = PlainMember(), []
    Admission(plain.member, "t", 0, lambda *_: None, pre_vote=True)
    for nonce, host in enumerate(("first", "second")):
        request = JoinRequest("t", "b", (f"http://{host}:2380",), nonce)
        plain.member.peer_rpcs.call_leader(PeerMethod.JOIN, request.encode(), results.append)
    plain.run(1)
    assert [each.peer_urls for each in plain.member.machine.members.all() if each.name == "b"] == [
        ("http://first:2380",)
    ]
    assert "is being admitted" in results[0].text


MISTAKES = [
    (Mutation("a live member is replaced", Admission._replaced_by, "silent_s < needed_s", "False"), "impostor"),
    (Mutation("a running member reports no history", Admission._has_no_history, "return ", "return True or "), "wipe"),
    (Mutation("the former self is not removed", Admission._admit, "self._replaced_by(request)", "()"), "wipe"),
]


@pytest.mark.long
@pytest.mark.source
@pytest.mark.parametrize(("mutation", "fault"), MISTAKES, ids=[mutation.name for mutation, _ in MISTAKES])
def test_simulator_detects_mistake(mutation, fault):
    settings = RunSettings(3, auto_join=True, backup=False, recipes=False)
    with mutated(mutation):
        assert any(run(seed, settings).violation for seed in itertools.islice(seeds_with(settings, fault), 10))


LASTING_REFUSAL = Mutation(
    "a founder's refusal is evidence of a cluster", Admission.refuse, "Standing.UNSURE if is_founding else ", ""
)


@pytest.mark.long
@pytest.mark.source
def test_simulator_detects_that_a_handshake_during_the_bootstrap_blocks_a_new_cluster():
    settings = RunSettings(3, auto_join=True, backup=False, recipes=False)
    seeds = (seed for seed in itertools.count() if make_plan(seed, settings).weather.handshake_us > 200_000)
    with mutated(LASTING_REFUSAL):
        reports = (run(seed, settings, trace=True) for seed in itertools.islice(seeds, 30))
        failed = next((report for report in reports if report.violation), None)
    assert failed is not None
    assert failed.violation.invariant == "liveness"
    assert any("waiting_to_join" in line and "certificate or key" in line for line in failed.trace)
    assert run(failed.plan.seed, settings).violation is None

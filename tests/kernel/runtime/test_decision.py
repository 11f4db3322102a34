"""How a member starts, for every combination of facts and settings."""

from functools import cache
from itertools import product

import pytest

from trimaran.runtime.base.config import AUTO, EXISTING, NEW, NodeConfig
from trimaran.runtime.cluster.decision import Facts, File, Incarnation, Listing, Log, Mark, Refusal, State, Step, decide
from trimaran.runtime.cluster.refusals import REFUSALS

BOTH = (False, True)
HAS_FILE = (File.PRESENT, File.RESTORED, File.REMOVED)


def settings(joins=NEW, *, forced=False, repairs=True):
    return NodeConfig(initial_cluster_state=joins, force_new_cluster=forced, auto_repair=repairs)


@cache
def combinations():
    configs = [settings(joins, forced=a, repairs=b) for joins, a, b in product((NEW, EXISTING, AUTO), BOTH, BOTH)]
    every = [Facts(*each) for each in product(State, Mark, File, BOTH, Log, Listing, Incarnation)]
    return [(facts, config, decide(facts, config)) for facts, config in product(every, configs)]


def leading_to(*steps):
    found = [(facts, config) for facts, config, decision in combinations() if decision in steps]
    assert found
    return found


def test_every_decision_occurs_and_every_refusal_has_a_text():
    assert {decision for _, _, decision in combinations()} == {*Step, *Refusal}
    assert set(REFUSALS) == set(Refusal)


def test_member_serves_exactly_if_its_state_is_its_own_and_its_log_continues_it():
    for facts, config, decision in combinations():
        forced = config.force_new_cluster
        is_own = facts.listing is Listing.LISTED and {
            Incarnation.MATCHES: True,
            Incarnation.LOST: facts.file not in (File.MISSING, File.RESTORED),
            Incarnation.OTHER: forced,
        }[facts.incarnation]  # fmt: skip
        is_trusted = facts.state is State.LOADED and (forced or facts.mark in (Mark.NONE, Mark.FINISHED))
        assert (decision is Step.SERVE) == (is_own and is_trusted and facts.log in (Log.EMPTY, Log.CONTINUES)), facts


def test_member_begins_afresh_only_if_it_has_never_had_data_or_was_removed():
    for facts, _ in leading_to(Step.BOOTSTRAP, Step.JOIN):
        assert (facts.state, facts.log, facts.mark) == (State.EMPTY, Log.EMPTY, Mark.NONE)
    assert not [facts for facts, _ in leading_to(Step.BOOTSTRAP) if facts.file in HAS_FILE]
    for facts, config in leading_to(Step.ASK):
        is_new = (facts.state, facts.log) == (State.EMPTY, Log.EMPTY)
        was_removed = facts.file is File.REMOVED or (facts.state, facts.listing) == (State.LOADED, Listing.REMOVED)
        assert config.initial_cluster_state == AUTO
        assert is_new or was_removed
        assert facts.state is State.EMPTY or not config.force_new_cluster


def test_state_is_replaced_only_for_a_reason_with_permission_and_once():
    for facts, config in leading_to(Step.REPAIR):
        assert (config.auto_repair, config.force_new_cluster, facts.has_peers) == (True, False, True)
        assert facts.file in HAS_FILE
        assert facts.mark in (Mark.NONE, Mark.CONFIRMED)
        assert facts.mark is Mark.CONFIRMED or facts.state is State.DAMAGED or facts.log is Log.BEGINS_LATER


def test_suspicion_is_checked_again_whatever_else_holds():
    for facts, config, decision in combinations():
        assert (decision is Step.RECHECK) == (facts.mark is Mark.SUSPECTED and not config.force_new_cluster)


def test_state_is_loaded_only_once():
    assert {facts.state for facts, _ in leading_to(Step.LOAD)} == {State.UNREAD}


@pytest.mark.parametrize(
    ("changes", "config", "expected"),
    [
        ({"state": State.DAMAGED}, settings(), Step.REPAIR),
        ({"state": State.DAMAGED, "has_peers": False}, settings(), Refusal.DAMAGED_AND_ALONE),
        ({"state": State.DAMAGED}, settings(forced=True), Refusal.DAMAGED_AND_ALONE),
        ({"state": State.DAMAGED}, settings(repairs=False), Refusal.REPAIRS_OFF),
        ({"state": State.DAMAGED, "file": File.MISSING}, settings(), Refusal.DAMAGED_AND_UNKNOWN),
        ({"state": State.DAMAGED, "mark": Mark.FINISHED}, settings(), Refusal.DAMAGED_AGAIN),
        ({"state": State.EMPTY, "mark": Mark.CONFIRMED}, settings(forced=True), Refusal.REPAIR_INTERRUPTED),
        ({"state": State.EMPTY}, settings(AUTO), Refusal.LOG_WITHOUT_STATE),
        ({"state": State.EMPTY, "log": Log.EMPTY}, settings(), Refusal.DATA_MISSING),
        ({"state": State.EMPTY, "log": Log.EMPTY}, settings(EXISTING), Step.JOIN),
        ({"log": Log.BEGINS_LATER}, settings(), Step.REPAIR),
        ({"log": Log.ENDS_EARLIER}, settings(), Refusal.LOG_MISMATCH),
        ({"listing": Listing.REMOVED}, settings(), Refusal.REMOVED),
        ({"listing": Listing.REMOVED}, settings(AUTO), Step.ASK),
        ({"listing": Listing.ABSENT}, settings(), Refusal.ANOTHER_MEMBER),
        ({"listing": Listing.ABSENT, "file": File.RESTORED}, settings(), Refusal.FILE_REPLACED),
        ({"incarnation": Incarnation.LOST, "file": File.MISSING}, settings(), Refusal.FILE_DELETED),
        ({"incarnation": Incarnation.OTHER}, settings(), Refusal.OUTDATED),
    ],
)
def test_difference_from_a_healthy_member_leads_to_its_decision(changes, config, expected):
    healthy = Facts(State.LOADED, Mark.NONE, File.PRESENT, True, Log.CONTINUES)
    assert decide(healthy._replace(**changes), config) is expected

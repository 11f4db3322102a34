"""The rules of decision.py hold in every interleaving, and each injected bug breaks one."""

import pytest

from tests.apps.host.shared.interleavings import Search
from tests.system.mutations.inject import Mutation, mutated
from trimaran_host.shared.decision import Role, Step

DECISION, LOOP = "trimaran_host.shared.decision:", "trimaran_host.shared.participant:Participant."
STANDING, GAINS = "trimaran_host.shared.terms:Terms.standing", "trimaran_host.shared.terms:Terms.gains"
RELOAD, ADDITION, COMMAND = ("plain", "limit"), ("plain", "audit"), ("plain", "command")


@pytest.mark.long
@pytest.mark.parametrize(
    "clients",
    [
        ("plain", "plain", "limit"),
        ("plain", "limit", "command"),
        ("audit", "command", "command"),
        ("plain", "audit", "audit"),
        ("plain", "audit", "moved audit"),
        ("plain", "audit", "audit and check"),
        ("optional", "optional and limit", "optional and required"),
    ],
    ids=", ".join,
)
def test_rules_hold_in_every_interleaving_of_three_processes(clients):
    search = Search(clients)
    assert search.run() > 1000
    assert {(Role.HOST, Step.EXIT), (Role.PROGRAM, Step.LAUNCH), (Role.PROGRAM, Step.DIAL)} <= search.steps
    assert ((Role.SUCCESSOR, Step.SUCCEED) in search.steps) == (len(set(clients) - {"command"}) > 1)


BUGS = {
    "a step is not decided again": (
        (LOOP + "turn", "self._decide(role, is_pausing, is_exclusive=True)", "step"),
        ("plain", "plain"),
        "exiting",
    ),
    "a program joins a host without clients": (
        (
            DECISION + "_program",
            "store in (StoreState.STOPPING, StoreState.FOR_COMMANDS)",
            "store is StoreState.FOR_COMMANDS",
        ),
        ("plain", "plain"),
        "exiting|without the terms",
    ),
    "a program joins a host for commands": (
        (
            DECISION + "_program",
            "store in (StoreState.STOPPING, StoreState.FOR_COMMANDS)",
            "store is StoreState.STOPPING",
        ),
        COMMAND,
        "host for commands",
    ),
    "a host for commands does not make way": (
        (DECISION + "decide", "facts.has_guests and not facts.has_next", "facts.has_guests"),
        COMMAND,
        "a client has no host",
    ),
    "a host stays": (
        (DECISION + "decide", "Step.WAIT if facts.clients else Step.EXIT", "Step.WAIT"),
        ("plain",),
        "outlives its clients",
    ),
    "a replaced host is overlooked": (
        (LOOP + "_decide", "run.observe(is_exclusive=is_exclusive)", "run.observe()"),
        ADDITION,
        "two hosts",
    ),
    "a successor replaces a starting host": (
        (DECISION + "_successor", "if store is StoreState.STARTING", "if False"),
        ADDITION,
        "two hosts|without the terms",
    ),
    "the old socket stays": ((LOOP + "_take_over", "run.remove(run.socket)", "pass"), RELOAD, "without the terms"),
    "pending terms do not wait": (
        (DECISION + "_is_due", "not facts.is_in_use and ", ""),
        RELOAD,
        "a change does not wait",
    ),
    "superseded terms return when a host is late": (
        (DECISION + "_program", "not me.was_in_force or", "True or"),
        RELOAD,
        "hosts alternate",
    ),
    "pending terms are forgotten": (
        (DECISION + "_is_due", " or (standing is Standing.PENDING and is_unused)", ""),
        RELOAD,
        "never take effect",
    ),
    "an omission replaces the host": (
        (STANDING, "if self.omits(running, waived)", "if False"),
        ADDITION,
        "a protection is removed",
    ),
    "an addition waits": ((STANDING, "if self.gains(", "if not self.gains("), ADDITION, "an addition is delayed"),
    "an optional observer counts as an addition": (
        (GAINS, "omitted(own, running.protections(),", "omitted(own, running.protections(waived),"),
        ("optional", "optional and limit"),
        "a change does not wait",
    ),
    "a change counts as an addition": (
        (STANDING, "self.gains(running, waived) and not self.lacks(running, waived)", "True"),
        ("audit", "moved audit"),
        "a change does not wait",
    ),
}


@pytest.mark.parametrize("name", BUGS)
def test_injected_bug_is_found(name):
    edit, clients, rule = BUGS[name]
    with mutated(Mutation(name, *edit)), pytest.raises(AssertionError, match=rule):
        Search(clients).run()

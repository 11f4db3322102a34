"""The table of all RPCs and callers, with plugins: they get the same results as etcd's own checks."""

from __future__ import annotations

import pytest

from tests.kernel.member.auth_fakes import Guarded
from tests.lib.server.pipeline.gated import abstain, install
from tests.lib.server.services.access_table import CALLERS, EMPTY, OPEN, SERVED, TABLE, TOKEN, asked
from trimaran.hooks.policy import AdmissionCheck, Outcome, Verb, allow

ROWS = pytest.mark.parametrize(
    ("path", "request_", "expected"), TABLE, ids=[f"{path.split('/')[-1]}-{n}" for n, (path, _, _) in enumerate(TABLE)]
)
STATUS = "/etcdserverpb.Auth/AuthStatus"


def results(path, request, *authorizers, callers=CALLERS[1:], checks=(), after=None):
    found = {}
    for caller in callers:
        guarded, ports = Guarded(), []
        prepare = lambda: ports.append(install(guarded.plain, *authorizers, checks=checks))  # noqa: B023, E731
        found[caller] = asked(guarded, caller, path, request, prepare)
        if after is not None:
            after(guarded, ports[0], found[caller])
    return found


@ROWS
def test_observers_and_admission_checks_do_not_change_the_errors_of_rbac(path, request_, expected):
    def denials_are_observed(guarded, port, result):
        assert (
            any(event.outcome is Outcome.DENIED for event in port.events) == (result != SERVED)
            or "Authenticate" in path
        )

    accept = AdmissionCheck(lambda request: None, inline=True, every_request=True)
    found = results(path, request_, "rbac", callers=CALLERS, checks=[accept], after=denials_are_observed)
    assert found == dict(zip(CALLERS, expected, strict=True))


@ROWS
def test_rbac_decides_the_same_at_the_end_of_a_chain(path, request_, expected):
    wanted = dict(zip(CALLERS[1:], (OPEN if path == STATUS else expected)[1:], strict=True))
    found = results(path, request_, abstain, "rbac")
    if path == STATUS:
        assert found.pop("bad token") == TOKEN
        del wanted["bad token"]
    assert found == wanted


@ROWS
def test_plugin_with_the_same_rules_decides_the_same_without_the_stored_roles(path, request_, expected):
    """So the actions of each RPC are exactly the permissions that etcd requires."""

    def authorize(principal, action):
        verbs = {"reader": {Verb.READ, Verb.WATCH}, "writer": {Verb.WRITE}, "both": set(Verb)}.get(principal.name, ())
        allowed = principal.name == "root" or (principal.name and action.verb is Verb.CALL)
        return allow() if allowed or (action.verb in verbs and action.within(b"k")) else None

    assert results(path, request_, authorize) == dict(zip(CALLERS[1:], expected[1:], strict=True))


@ROWS
def test_rbac_in_a_chain_allows_nothing_while_auth_is_disabled(path, request_, expected):
    is_open = expected == OPEN or path == STATUS
    refusal = expected[0] if expected[0] != SERVED else EMPTY  # logging out needs a token, not a user
    assert results(path, request_, abstain, "rbac", callers=["auth off"]) == {
        "auth off": SERVED if is_open else refusal
    }


def test_rpc_that_is_missing_from_the_table_cannot_be_served():
    with pytest.raises(KeyError, match="KV/New"):
        Guarded().plain.pipeline.serve({"/etcdserverpb.KV/New": print})

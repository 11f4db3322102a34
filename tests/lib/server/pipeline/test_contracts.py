"""The contract suites find the usual mistakes, and the examples of the plugin pages work as printed."""

from __future__ import annotations

import re
import runpy
import sqlite3
import threading
import time
from contextlib import closing

import pytest

import trimaran
import trimaran_testing
from tests.apps.testing.generated import generated
from tests.build import REPOSITORY
from trimaran.hooks.policy import (
    Action,
    AdmissionCheck,
    AdmissionPlugin,
    Authorizer,
    AuthorizerPlugin,
    Delay,
    ObserverPlugin,
    Principal,
    Verb,
    allow,
)
from trimaran_testing import PolicyExample, put_request

ALICE, PUT = Principal("alice", frozenset({"web"}), "token"), "/etcdserverpb.KV/Put"
OWN, OTHER = ([(ALICE, Action(Verb.WRITE, PUT, key))] for key in (b"/teams/web/a", b"/teams/zoo/a"))


def failing_tests(contract, example, folder):
    suite = type("Suite", (getattr(trimaran_testing, contract),), {"open": lambda self, folder: example})()
    failing = []
    for name in [name for name in dir(suite) if name.startswith("test_")]:
        try:
            getattr(suite, name)(folder)
        except Exception:
            failing.append(name)
    return failing


def own(action):
    return allow() if action.within(b"/teams/web/") else None


@pytest.mark.parametrize(
    ("function", "test"),
    [
        (lambda _, action: allow() if action.key.startswith(b"/teams/web/") else None, "range_with_a_denied_key"),
        (lambda _, action: own(action) if action.key.decode() else None, "unusual_names"),
        (Authorizer(lambda _, action: time.sleep(0) or own(action), inline=True), "inline_function"),
        (lambda _, action: allow(), "examples_are_decided"),
    ],
)
def test_broken_authorizer_is_found(function, test, tmp_path):
    example = PolicyExample(AuthorizerPlugin("broken", "", lambda _: function), allowed=OWN, denied=OTHER)
    failing = failing_tests("AuthorizerContract", example, tmp_path)
    assert any(test in name for name in failing), failing


def failing_for(function, folder, allowed=OWN, denied=OTHER, **fields):
    plugin = AuthorizerPlugin("mine", "", lambda _: function)
    return failing_tests("AuthorizerContract", PolicyExample(plugin, allowed=allowed, denied=denied, **fields), folder)


def looked_up(query, *parameters):
    """Fails closed, so that only a wrong decision shows the mistake."""
    with closing(sqlite3.connect(":memory:")) as database:
        try:
            return database.execute(query, parameters).fetchall()
        except (sqlite3.Error, ValueError):
            return []


def for_those(is_known):
    return lambda principal, action: own(action) if is_known(principal) else None


def with_all(verb, is_known=lambda _: True):
    return lambda principal, action: allow() if action.verb is verb and is_known(principal) else own(action)


ADMIN, WATCH = "gets_no_admin_rights", "cannot_be_watched"
QUERY, CASE = "not_pasted_into_a_query", "in_another_case"
SEEDED = {
    "admin rights for everyone": (with_all(Verb.ADMIN), ADMIN),
    "admin rights for a tenant": (with_all(Verb.ADMIN, lambda who: who.name == "alice"), ADMIN),
    "admin rights for anonymous callers": (with_all(Verb.ADMIN, lambda who: not who.name), ADMIN),
    "unrestricted watches": (with_all(Verb.WATCH), WATCH),
    "a name in SQL": (for_those(lambda who: looked_up(f"SELECT 1 WHERE 'alice' = '{who.name}'")), QUERY),
    "a group in SQL": (
        for_those(lambda who: any(looked_up(f"SELECT 1 WHERE 'web' = '{group}'") for group in who.groups)),
        QUERY,
    ),
    "a name as a pattern": (for_those(lambda who: looked_up("SELECT 1 WHERE 'alice' GLOB ?", who.name)), QUERY),
    "names without case": (for_those(lambda who: who.name.lower() == "alice"), CASE),
    "groups without case": (for_those(lambda who: "web" in map(str.lower, who.groups)), CASE),
}


@pytest.mark.parametrize("mistake", SEEDED)
def test_seeded_mistake_fails_only_its_own_test(mistake, tmp_path):
    function, test = SEEDED[mistake]
    [failing] = failing_for(function, tmp_path)
    assert test in failing


@pytest.mark.parametrize(
    "function",
    [
        for_those(lambda who: looked_up("SELECT 1 WHERE 'alice' = ?", who.name)),
        for_those(lambda who: who.name.startswith("ali")),
        for_those(lambda who: who.name),
    ],
)
def test_correct_authorizer_that_allows_unlisted_names_passes(function, tmp_path):
    assert not failing_for(function, tmp_path)


def test_an_example_can_declare_what_would_be_a_mistake(tmp_path):
    def only_watches(principal, action):
        return own(action) if principal == ALICE and action.verb is not Verb.READ else None

    admin, watch = Action(Verb.ADMIN, "/etcdserverpb.KV/Compact"), Action(Verb.WATCH, "", b"/teams/web/a")
    unreadable = [(ALICE, Action(Verb.READ, "", b"/teams/web/b"))]
    assert not failing_for(SEEDED["admin rights for a tenant"][0], tmp_path, [*OWN, (ALICE, admin)])
    assert not failing_for(SEEDED["names without case"][0], tmp_path, ignores_case=True)
    assert not failing_for(only_watches, tmp_path, [*OWN, (ALICE, watch)], unreadable)


def following_a_file(file, *, reload, signal, **settings):
    """An authorizer that allows while the file exists. It looks at each request, in a periodic job, or never."""

    def open_authorizer(context):
        exists = [file.exists()]

        def poll():
            exists[0] = file.exists()
            if signal:
                context.rules_changed()

        def authorize(_, action):
            return own(action) if (file.exists() if reload == "request" else exists[0]) else None

        if reload == "job":
            context.every(60, poll)
        elif reload == "thread":
            context.every(60, lambda: threading.Thread(target=poll).start())
        return Authorizer(authorize, **settings)

    return AuthorizerPlugin("file", "", open_authorizer)


@pytest.mark.parametrize(
    ("settings", "failure"),
    [
        ({"reload": "job", "signal": True, "inline": True}, None),
        ({"reload": "thread", "signal": True, "cache_s": 3600}, None),
        ({"reload": "request", "signal": False, "cache_s": 5}, None),
        ({"reload": "job", "signal": False, "inline": True}, "does not call context.rules_changed"),
        ({"reload": "request", "signal": False, "cache_s": 3600}, "does not call context.rules_changed"),
        ({"reload": "never", "signal": False}, "after `revoke`: True, not False"),
    ],
)
def test_cache_that_misses_or_hides_a_change_is_found(settings, failure, tmp_path, monkeypatch):
    file = tmp_path / "rules"
    file.touch()
    example = PolicyExample(following_a_file(file, **settings), allowed=OWN, denied=OTHER, revoke=file.unlink)
    suite = type("Suite", (trimaran_testing.AuthorizerContract,), {"open": lambda self, folder: example})()
    if failure is None:
        suite.test_change_of_rules_takes_effect_and_is_signalled(tmp_path)
    else:
        monkeypatch.setattr("trimaran_testing.policy._NOTICE_S", 0)
        with pytest.raises(AssertionError, match=failure):
            suite.test_change_of_rules_takes_effect_and_is_signalled(tmp_path)


@pytest.mark.parametrize(
    ("kind", "contract"), [("authorizer", "AuthorizerContract"), ("admission", "AdmissionContract")]
)
def test_generated_plugin_passes(kind, contract, tmp_path):
    assert not failing_tests(contract, generated(kind, {}, tmp_path).open(tmp_path), tmp_path)


@pytest.mark.long  # Casbin is in the dev extra
def test_casbin_example_passes(tmp_path):
    folder = REPOSITORY / "docs/examples/casbin_authorizer"
    plugin = runpy.run_path(str(folder / "trimaran_casbin.py"))["trimaran_authorizer"]()
    options = {"model": folder / "model.conf", "policy": folder / "policy.csv"}
    payer, auditor = Principal("alice", frozenset({"payments"}), "token"), Principal("auditor", method="token")
    read, write = (Action(verb, PUT, b"payments/k") for verb in (Verb.READ, Verb.WRITE))
    example = PolicyExample(plugin, options, [(payer, write), (auditor, read)], [(auditor, write)])
    assert not failing_tests("AuthorizerContract", example, tmp_path)


def test_admission_check_that_reads_only_the_first_put_is_found(tmp_path):
    plugin = AdmissionPlugin(
        "first", "", lambda _: lambda request: None if any(put.value for put in request.puts[:1]) else "empty"
    )
    example = PolicyExample(plugin, allowed=[put_request(b"a", b"1")], denied=[put_request(b"b", b"")])
    assert failing_tests("AdmissionContract", example, tmp_path) == [
        "test_rejected_put_is_also_rejected_behind_another"
    ]


def test_a_delay_is_a_valid_result_that_does_not_accept_the_request(tmp_path):
    finished = []
    check = AdmissionCheck(
        lambda request: None if all(put.value for put in request.puts) else Delay(1), finished=finished.append
    )
    now, later = put_request(b"a", b"1"), put_request(b"b", b"")
    example = PolicyExample(AdmissionPlugin("slow", "", lambda _: check), allowed=[now], denied=[later])
    assert not failing_tests("AdmissionContract", example, tmp_path)
    assert now in finished
    assert later not in finished


def test_observer_that_expects_text_keys_and_accepts_bad_options_is_found(tmp_path):
    plugin = ObserverPlugin(
        "text", "", lambda _: lambda events: [put.key.decode() for each in events for put in each.request.puts]
    )
    assert len(failing_tests("ObserverContract", PolicyExample(plugin, refused=[{}]), tmp_path)) == 2


def documented(kind):
    names = {}
    exec(re.search(r"```python\n(.*?)```", (REPOSITORY / f"docs/plugins/{kind}.md").read_text(), re.DOTALL)[1], names)
    return names[f"trimaran_{kind}"]()


def test_documented_plugins_work(tmp_path, capsys):
    teams = documented("authorizer")
    assert not failing_tests("AuthorizerContract", PolicyExample(teams, allowed=OWN, denied=OTHER), tmp_path)
    with trimaran.open_node_blocking(
        data_dir=tmp_path,
        authorization=[teams, lambda _, action: allow() if action.within(b"/sessions/") else None],
        admission=[documented("admission")],
        observers=[documented("observer")],
    ) as node:
        with pytest.raises(trimaran.errors.ApiError, match="rejected by leased: a key under /sessions/ needs a lease"):
            node.put("/sessions/1", b"")
        with pytest.raises(trimaran.errors.PermissionDenied):
            node.put("/teams/web/a", b"")
    assert capsys.readouterr().out == "denied: '' /etcdserverpb.KV/Put\n"

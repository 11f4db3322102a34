"""The `policy` authorizer: its decisions, their cost, and how its file is loaded."""

import json
import re

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import trimaran
from tests.plugins.context import Context, lines_run, user
from trimaran.api.errors import PermissionDenied
from trimaran.api.keyrange import KeyRange, prefix_end
from trimaran.api.spans import Spans
from trimaran.hooks.loader import PluginError
from trimaran.hooks.policy import Action, Principal, Verb, allow, deny
from trimaran_policy import trimaran_authorizer
from trimaran_policy.policy import CACHED_USERS_MAX, Policy
from trimaran_policy.roles import digest, parse

POLICY = """
[roles.team]
groups = ["team"]
allow = [{ prefix = "a/", access = "readwrite" }, { key = "shared", access = "read" }]

[roles.next]
users = ["bob"]
allow = [{ prefix = "a0", access = "read" }]

[roles.interns]
groups = ["interns"]
deny = [{ prefix = "a/secret/", access = "readwrite" }]

[roles.ops]
users = ["olga"]
admin = true

[roles.public]
anonymous = true
allow = [{ prefix = "public/", access = "read" }]

[roles.program]
embedded = true
allow = [{ prefix = "program/", access = "write" }]
"""
TEAM = allow('role team: allow readwrite on prefix "a/"')
SECRET = deny('role interns: deny readwrite on prefix "a/secret/"')
EMBEDDED = Principal(method="embedded")


def action(verb, key=b"", end=b""):
    return Action(Verb(verb), "/rpc", key, end)


@pytest.mark.parametrize(
    ("principal", "asked", "decision"),
    [
        (user("alice", "team"), ("write", b"a/k"), TEAM),
        (user("alice", "team"), ("watch", b"a/", b"a0"), TEAM),
        (user("alice", "team"), ("read", b"a/", b"\0"), None),
        (user("alice", "team"), ("read", b"a/k", b"a"), None),
        (user("alice", "team"), ("read", b"shared"), allow('role team: allow read on key "shared"')),
        (user("alice", "team"), ("read", b"shared2"), None),
        (user("alice", "team"), ("write", b"shared"), None),
        (user("alice", "team"), ("call",), allow("role team")),
        (user("alice", "team"), ("admin",), None),
        (user("alice", "team"), ("read", b"public/k"), None),
        (user("team"), ("write", b"a/k"), None),
        (user("alice", "bob"), ("call",), None),
        (user("", "team"), ("write", b"a/k"), TEAM),
        (user("bob", "team"), ("read", b"a/", b"a1"), allow(f'{TEAM.reason}; role next: allow read on prefix "a0"')),
        (user("ida", "team", "interns"), ("read", b"a/secret/k"), SECRET),
        (user("ida", "team", "interns"), ("write", b"a/", b"a0"), SECRET),
        (user("ida", "team", "interns"), ("read", b"a/", b"a/secret/"), TEAM),
        (user("ida", "interns"), ("call",), None),
        (user("olga"), ("admin",), allow("role ops: admin")),
        (user("olga"), ("read", b"a/k"), None),
        (Principal(), ("read", b"public/k"), allow('role public: allow read on prefix "public/"')),
        (Principal(), ("write", b"program/k"), None),
        (EMBEDDED, ("write", b"program/k"), allow('role program: allow write on prefix "program/"')),
        (EMBEDDED, ("read", b"public/k"), None),
    ],
)
def test_decisions(principal, asked, decision):
    assert Policy(parse(POLICY.encode())).authorize(principal, action(*asked)) == decision


def test_authenticated_binds_every_user_and_nobody_else():
    policy = Policy(parse(b"[roles.all]\nauthenticated = true"))
    assert [bool(policy.authorize(each, action("call"))) for each in (user(), Principal(), EMBEDDED)] == [1, 0, 0]


SNAPSHOT, USER_ADD = "/etcdserverpb.Maintenance/Snapshot", "/etcdserverpb.Auth/UserAdd"
OPERATORS = '[roles.ops]\ngroups = ["sre"]\nadmin = true\n'


@pytest.mark.parametrize(
    ("rules", "denied"),
    [
        ("{ admin = true }", [SNAPSHOT, USER_ADD]),
        ('{ prefix = "", access = "readwrite" }', [SNAPSHOT, USER_ADD]),
        ('{ prefix = "", access = "read" }, { prefix = "", access = "write" }', [SNAPSHOT, USER_ADD]),
        ('{ prefix = "", access = "read" }', [SNAPSHOT]),
        ('{ prefix = "a/", access = "readwrite" }', [SNAPSHOT]),
        ('{ key = "z", access = "read" }', [SNAPSHOT]),
        ('{ prefix = "", access = "write" }', []),
    ],
)
def test_deny_rules_override_admin_rights(rules, denied):
    policy = Policy(parse(f'{OPERATORS}[roles.out]\nusers = ["former"]\ndeny = [{rules}]'.encode()))
    for rpc in (SNAPSHOT, USER_ADD):
        asked = Action(Verb.ADMIN, rpc)
        assert policy.authorize(user("current", "sre"), asked).allowed
        assert policy.authorize(user("former", "sre"), asked).allowed is (rpc not in denied)
        # A denial rather than no opinion, so that a stored root role cannot allow the call either.
        alone = policy.authorize(user("former"), asked)
        assert (alone and (alone.allowed, alone.reason[:14])) == ((False, "role out: deny") if rpc in denied else None)
    assert policy.authorize(user("former"), action("call")) is None


TEXTS = st.text("ab\0", max_size=3)
RULES = st.lists(
    st.tuples(st.integers(0, 3), st.sampled_from(["allow"] * 3 + ["deny"]), st.booleans(), TEXTS), max_size=12
)


@settings(max_examples=300, deadline=None)
@given(RULES, st.sets(st.integers(0, 3)), st.lists(st.tuples(TEXTS.filter(bool), TEXTS), min_size=5))
def test_decisions_match_a_scan_of_all_rules(rules, member_of, ranges):
    rules = [(role, effect, is_prefix or not text, text) for role, effect, is_prefix, text in rules]
    file = "".join(f'[roles.r{role}]\ngroups = ["{role}"]\n' for role in range(4))
    mine = {"allow": [], "deny": []}
    for role, effect, is_prefix, text in rules:
        file += (
            f'[[roles.r{role}.{effect}]]\naccess = "read"\n{"prefix" if is_prefix else "key"} = {json.dumps(text)}\n'
        )
        if role in member_of:
            mine[effect].append(KeyRange(text.encode(), prefix_end(text.encode()) if is_prefix else b""))
    policy = Policy(parse(file.encode()))
    for key, end in ranges:
        asked = KeyRange(key.encode(), end.encode())
        touched = KeyRange(asked.end, asked.start + b"\0") if asked.is_empty else asked
        expected = False if any(map(touched.intersects, mine["deny"])) else Spans(mine["allow"]).cover(*asked) or None
        decision = policy.authorize(user("alice", *map(str, member_of)), action("read", *asked))
        assert (decision and decision.allowed) is expected


def test_the_work_per_request_does_not_grow_with_rules_or_groups():
    def work(roles, rules_per_role, groups):
        file = ""
        for role in range(roles):
            allowed = ", ".join(
                f'{{ prefix = "{role}/{n}/", access = "readwrite" }}' for n in range(rules_per_role - 1)
            )
            denied = f'{{ key = "{role}/0/secret", access = "write" }}'
            file += f'[roles.r{role}]\ngroups = ["{role}"]\nallow = [{allowed}]\ndeny = [{denied}]\n'
        policy, principal = Policy(parse(file.encode())), user("alice", *map(str, range(groups)))
        actions = [action("write", b"0/1/k"), action("read", b"0/1/", b"0/10"), action("write", b"x"), action("call")]
        first = lines_run(lambda: policy.authorize(principal, actions[0]))
        assert [bool(policy.authorize(principal, each)) for each in actions] == [True, True, False, True]
        return first, [lines_run(lambda each=each: policy.authorize(principal, each)) for each in actions]

    small, large = work(2, 5, groups=1), work(200, 50, groups=200)
    assert large[1] == small[1]
    assert large[0] == work(200, 3, groups=200)[0], "a user's first request depends only on the number of its groups"


def test_the_cache_is_bounded_and_follows_a_users_groups():
    policy, write = Policy(parse(POLICY.encode())), action("write", b"a/k")
    assert [policy.authorize(user("alice", group), write) for group in ("team", "other", "team")] == [TEAM, None, TEAM]
    for number in range(CACHED_USERS_MAX + 10):
        assert policy.authorize(user(f"u{number}", "team"), write) == TEAM
    assert len(policy._cache) == CACHED_USERS_MAX


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_files_from_windows_are_read(encoding):
    assert parse(POLICY.replace("\n", "\r\n").encode(encoding)) == parse(POLICY.encode())


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b"# nothing\n", "defines no roles"),
        ("[roles.a]".encode("utf-16"), "is not UTF-8: save the file as UTF-8"),
        ("[roles.a]".encode("utf-16-le"), "is not UTF-8: save the file as UTF-8"),
        (b"[roles.a", "invalid TOML"),
        ("[roles.a]\nadmin =\xa0true".encode(), "line 2 has an invisible character: no-break space"),
        ('[roles.a]\n"admin\u200b" = true'.encode(), "zero width space"),
        (b"\n# caf\xe9", "line 2 is not UTF-8"),
        (b"[role.a]", 'unknown key "role" in the file: did you mean "roles"?'),
        (b"[[roles]]", "roles must be a table"),
        (b"[roles.a]\ngroup = []", 'unknown key "group" in role "a": did you mean "groups"?'),
        (b'[roles.a]\nusers = "alice"', 'users of role "a" must be a list'),
        (b'[roles.a]\nusers = [""]', 'users of role "a" must be a list'),
        (b'[roles.a]\nusers = ["*"]', "use authenticated = true"),
        (b'[roles.a]\nadmin = "false"', "must be true or false"),
        (b'[roles.a]\nallow = ["a/"]', "must be a list of rules"),
        (b'[roles.a]\ndeny = [{ access = "read" }]', 'deny rule 1 of role "a" must have either prefix or key'),
        (b'[roles.a]\ndeny = [{ prefix = "a/*", access = "read" }]', 'no wildcards: write "a/"'),
        (b"[roles.a]\nallow = [{ admin = true }]", "set admin = true in the role itself"),
        (b"[roles.a]\ndeny = [{ admin = false }]", 'deny rule 1 of role "a" must be exactly { admin = true }'),
        (b'[roles.a]\ndeny = [{ admin = true, prefix = "a/" }]', "deny keys in a separate rule"),
        (b'[roles.a]\nallow = [{ key = "", access = "read" }]', "must be a non-empty string"),
        (b'[roles.a]\nallow = [{ prefix = "a/" }]', 'must be "read", "write" or "readwrite"'),
    ],
)
def test_mistakes_are_reported(content, message):
    with pytest.raises(ValueError, match=re.escape(message)):
        parse(content)


@pytest.mark.parametrize(
    ("role", "warning"),
    [
        ('users = ["a"]\nallow = [{ prefix = "home/${user}/", access = "read" }]', "there are no wildcards"),
        ('groups = ["temp-*"]', '"temp-*" is taken literally'),
        ('users = ["a "]', "ends with U+0020 SPACE"),
        ('users = ["a\\u200b"]', "ends with U+200B ZERO WIDTH SPACE"),
        ('users = ["a"]\nallow = [{ key = "a\\t", access = "read" }]', "ends with U+0009"),
        ("deny = [{ admin = true }]", "nobody has this role"),
    ],
)
def test_a_rule_that_probably_matches_nothing_is_loaded_with_a_warning(role, warning, tmp_path):
    (tmp_path / "policy.toml").write_text(f"{POLICY}\n[roles.odd]\n{role}")
    [logged] = Context(trimaran_authorizer(), file=tmp_path / "policy.toml").logged("policy_rule_suspicious")
    assert logged["reason"].startswith('role "odd": ')
    assert warning in logged["reason"]


@pytest.mark.parametrize(
    ("user_name", "rule", "error"),
    [
        ("a", 'key = "a/*"', 'deny read on key "a/*" is taken literally'),
        ("a", 'prefix = "a/*/b/"', "there are no wildcards"),
        ("a", 'prefix = "^a/"', "there are no wildcards"),
        ("a", 'key = "a/"', "write prefix instead of key"),
        ("a", 'prefix = "a/\\u00a0"', "ends with U+00A0 NO-BREAK SPACE"),
        ("a", 'prefix = "\\ufeffa/"', "begins with U+FEFF"),
        ("temp-*", 'prefix = "a/"', '"temp-*" is taken literally'),
    ],
)
def test_a_deny_rule_that_cannot_apply_is_refused_unless_it_is_literal(user_name, rule, error, tmp_path):
    text = f'[roles.odd]\nusers = ["{user_name}"]\ndeny = [{{ {rule}, access = "read" }}]\n'
    (file := tmp_path / "policy.toml").write_text(text)
    with pytest.raises(ValueError, match=re.escape(error)) as refused:
        Context(trimaran_authorizer(), file=file)
    file.write_text(text + str(refused.value).partition("give the role ")[2])
    assert not Context(trimaran_authorizer(), file=file).logged("policy_rule_suspicious")


def test_a_reload_with_a_deny_rule_that_cannot_apply_keeps_the_last_policy(file):
    context = Context(trimaran_authorizer(), file=file)
    file.write_text('[roles.r]\nusers = ["bob"]\ndeny = [{ prefix = "a/*/b/", access = "read" }]')
    assert after_polls(context) == ["alice"]
    assert context.logged("policy_reload_failed")


def test_a_deny_rule_after_the_stored_roles_is_refused(file):
    settings = {"storage": "memory", "policy_file": file}
    trimaran.open_node_blocking(authorization="rbac,policy", **settings).close()
    file.write_text('[roles.r]\nusers = ["bob"]\ndeny = [{ prefix = "a/", access = "read" }]')
    trimaran.open_node_blocking(authorization="policy,rbac", **settings).close()
    with pytest.raises(PluginError, match="list policy first"):
        trimaran.open_node_blocking(authorization="rbac,policy", **settings)


def test_the_digest_depends_on_the_rules_and_not_on_how_they_are_written():
    reordered = "\n# a comment\n".join(reversed(POLICY.replace('"', "'").split("\n\n")))
    assert digest(parse(reordered.encode())) == digest(parse(POLICY.encode()))
    changes = [
        ("", ""),
        ('"bob"', '"ben"'),
        ('users = ["bob"]', 'groups = ["bob"]'),
        ("anonymous", "authenticated"),
        ("admin = true", "admin = false"),
        ("admin = true", "admin = true\ndeny = [{ admin = true }]"),
        ("deny", "allow"),
        ('key = "shared"', 'prefix = "shared"'),
        ('"a0"', '"a1"'),
        ('"write"', '"read"'),
    ]
    assert len({digest(parse(POLICY.replace(*change).encode())) for change in changes}) == len(changes)


# --- reloading


def granting(name):
    return f'[roles.r]\nusers = ["{name}"]\n'


def granted(context):
    return [name for name in ("alice", "bob") if context.opened.authorize(user(name), action("call"))]


def after_polls(context):
    for _ in range(3):
        context.poll()
    return granted(context)


@pytest.fixture
def file(tmp_path):
    path = tmp_path / "policy.toml"
    path.write_text(granting("alice"))
    return path


def test_a_renamed_file_is_loaded_once(file):
    context = Context(trimaran_authorizer(), file=file)
    assert (after_polls(context), context.changes) == (["alice"], 0)
    file.with_suffix(".new").write_text(granting("bob"))
    file.with_suffix(".new").rename(file)
    assert (after_polls(context), context.changes) == (["bob"], 1)
    assert context.metric("trimaran_policy_file_reloads_total") == 1


def test_the_digest_of_the_policy_in_use_is_reported_and_logged(file):
    context = Context(trimaran_authorizer(), file=file)
    for content in ("[roles", granting("bob")):
        file.write_text(content)
        after_polls(context)
    expected = [digest(parse(granting(name).encode())) for name in ("alice", "bob")]
    assert context.digests == [line["digest"] for line in context.logged("policy_loaded")] == expected


def test_a_config_map_update_is_loaded(tmp_path):
    def publish(name):
        (tmp_path / name).mkdir()
        (tmp_path / name / "policy.toml").write_text(granting(name))
        (tmp_path / "..data_tmp").symlink_to(name)
        (tmp_path / "..data_tmp").rename(tmp_path / "..data")

    publish("alice")
    (tmp_path / "policy.toml").symlink_to("..data/policy.toml")
    context = Context(trimaran_authorizer(), file=tmp_path / "policy.toml")
    publish("bob")
    assert after_polls(context) == ["bob"]


def test_a_file_that_is_still_being_written_is_not_loaded(file):
    context = Context(trimaran_authorizer(), file=file)
    for content in ("", "[roles.r]\n", granting("bob")):
        file.write_text(content)
        context.poll()
        assert granted(context) == ["alice"]
    assert (after_polls(context), context.changes, context.logged("policy_reload_failed")) == (["bob"], 1, [])


@pytest.mark.parametrize(("content", "reason"), [("", "no roles"), ("[roles", "invalid TOML"), (None, "No such file")])
def test_a_broken_file_keeps_the_last_policy_and_is_reported(file, content, reason):
    context = Context(trimaran_authorizer(), file=file)
    file.unlink()
    if content is not None:
        file.write_text(content)
    assert after_polls(context) == ["alice"]
    [failure] = context.logged("policy_reload_failed")
    assert reason in failure["reason"]
    assert context.metric("trimaran_policy_file_valid") == 0
    assert context.metric("trimaran_policy_file_reload_failures_total") == 1
    file.write_text(granting("alice"))
    assert (after_polls(context), context.metric("trimaran_policy_file_valid")) == (["alice"], 1)


def node_with(file):
    options = {"authorizer.policy": {"file": file, "poll_s": 0.01}}
    return trimaran.open_node_blocking(storage="memory", authorization=["policy"], plugin_options=options)


def test_a_missing_file_stops_the_start(tmp_path):
    with (
        pytest.raises(Exception, match=r"cannot read the policy file .*none: No such file"),
        node_with(tmp_path / "none"),
    ):
        pass


def test_a_reload_ends_a_watch_that_is_no_longer_allowed(file):
    file.write_text('[roles.r]\nembedded = true\nallow = [{ prefix = "a/", access = "readwrite" }]')
    with node_with(file) as node, node.watch_prefix("a/") as watch:
        node.put("a/k", b"v")
        with pytest.raises(PermissionDenied):
            node.put("b/k", b"v")
        next(watch)
        file.write_text("roles = {}")
        with pytest.raises(PermissionDenied):
            next(watch)


PERSONAL = """
[roles.agents]
groups = ["agents"]
allow = [{ prefix = "status/{user}/", access = "readwrite" }, { key = "orders/{user}", access = "read" }]
deny = [{ prefix = "status/a/secret/", access = "read" }]
"""


@pytest.mark.parametrize(
    ("principal", "asked", "is_allowed"),
    [
        (user("a", "agents"), ("write", b"status/a/load"), True),
        (user("ab", "agents"), ("watch", b"status/ab/", b"status/ab0"), True),
        (user("a", "agents"), ("read", b"orders/a"), True),
        (user("a", "agents"), ("write", b"orders/a"), False),
        (user("a", "agents"), ("read", b"orders/ab"), False),
        (user("a", "agents"), ("write", b"status/ab/load"), False),
        (user("a", "agents"), ("write", b"status/{user}/load"), False),
        (user("ab", "agents"), ("read", b"status/", b"status0"), False),
        (user("a", "agents"), ("read", b"status/a/secret/k"), False),
        (user("a", "agents"), ("read", b"status/a/", b"status/a0"), False),
        (user("a"), ("write", b"status/a/load"), False),
        (user("a/b", "agents"), ("write", b"status/a/b/load"), False),
        (user("", "agents"), ("write", b"status//load"), False),
        (user("\udc80", "agents"), ("write", b"status/\x80/load"), False),
    ],
)
def test_rule_that_names_its_caller(principal, asked, is_allowed):
    policy = Policy(parse(PERSONAL.encode()))
    policy.authorize(user("other", "agents"), action("call"))
    decision = policy.authorize(principal, action(*asked))
    assert bool(decision and decision.allowed) == is_allowed


@pytest.mark.parametrize(
    ("effect", "kind", "text"),
    [("deny", "prefix", "a/{user}/"), ("allow", "prefix", "a/{user}"), ("allow", "key", "{user}/{user}.json")],
)
def test_placeholder_that_could_reach_other_users_is_refused_unless_it_is_literal(effect, kind, text):
    role = f'[roles.r]\nusers = ["a"]\n{effect} = [{{ {kind} = "{text}", access = "read" }}]\n'
    with pytest.raises(ValueError, match="literal"):
        parse(role.encode())
    policy = Policy(parse(f'{role}literal = ["{text}"]'.encode()))
    assert policy.authorize(user("a"), action("read", text.encode())).allowed == (effect == "allow")


def test_members_notice_if_only_one_takes_the_placeholder_literally():
    literal = PERSONAL + 'literal = ["status/{user}/"]'
    assert digest(parse(literal.encode())) != digest(parse(PERSONAL.encode()))

"""`trimaran auth can-i` against real members, with client certificates, a policy file and stored roles."""

import json
import ssl

import grpc
import pytest
import trio
import trustme
from click.testing import CliRunner
from google.protobuf.json_format import ParseDict
from google.protobuf.struct_pb2 import Struct

from tests.servers import etcd, running, trimaran
from tests.system.durability.nodes import QUIET, Waiting
from trimaran.client import open_node
from trimaran_can_i import PATH
from trimaran_cli import main

POLICY = """
[roles.payments]
groups = ["payments"]
allow = [{ prefix = "pay/", access = "readwrite" }]
deny = [{ key = "pay/frozen", access = "write" }]

[roles.ops]
groups = ["ops"]
admin = true
"""
RULE = 'yes - policy: role payments: allow readwrite on prefix "pay/"'
NO_RULE = "no - no authorizer has an opinion"


def ctl(server, words, *flags):
    done = CliRunner().invoke(main, [*words.split(), f"--endpoints={server.url}", *flags], catch_exceptions=False)
    return done.exit_code, done.output.strip()


@pytest.fixture(scope="module")
def run_as(tmp_path_factory):
    folder, authority = tmp_path_factory.mktemp("can_i"), trustme.CA()
    authority.cert_pem.write_to_path(folder / "ca")
    for name, subject in {
        "server": {},
        "alice": {"organization_unit_name": "payments"},
        "olga": {"organization_name": "ops"},
        "nobody": {},
    }.items():
        issued = authority.issue_cert("localhost", "127.0.0.1", common_name=name, **subject)
        issued.private_key_and_cert_chain_pem.write_to_path(folder / name)
    (folder / "policy.toml").write_text(POLICY)
    tls = ssl.create_default_context(cafile=folder / "ca")
    tls.load_cert_chain(folder / "nobody")
    flags = ["--cert-file=server", "--key-file=server", "--trusted-ca-file=ca", "--client-cert-auth"]
    flags += ["--storage=memory", "--authorization=policy,rbac", "--policy-file=policy.toml"]
    with running(trimaran(folder, *flags, tls=tls)) as server:
        yield lambda name, words: ctl(
            server, words, f"--cacert={folder}/ca", f"--cert={folder / name}", f"--key={folder / name}"
        )


@pytest.mark.parametrize(
    ("caller", "question", "status", "output"),
    [
        ("alice", "write pay/k", 0, RULE),
        ("alice", "watch pay/ --prefix", 0, RULE),
        ("alice", "read pay/ --from-key", 1, NO_RULE),
        ("alice", "write pay/a pay/z", 1, 'no - policy: role payments: deny write on key "pay/frozen"'),
        ("alice", "admin Compact", 1, NO_RULE),
        ("alice", "read other -q", 1, ""),
        ("nobody", "read pay/k", 1, NO_RULE),
        ("olga", "admin memberadd", 0, "yes - policy: role ops: admin"),
        ("olga", "write pay/k --as-group x --as-group payments", 0, RULE),
        ("olga", "admin Compact --as olga", 1, NO_RULE),
        ("olga", "admin Compact --as-anonymous", 1, NO_RULE),
    ],
)
def test_answers(run_as, caller, question, status, output):
    assert run_as(caller, f"auth can-i {question}") == (status, output)


def test_real_requests_get_the_same_answers(run_as):
    assert run_as("alice", "put pay/k v") == (0, "OK")
    assert "permission denied" in run_as("alice", "put pay/frozen v")[1]
    assert "permission denied" in run_as("nobody", "get pay/k")[1]


def test_the_hint_after_a_denial_does_not_assume_stored_users(run_as, tmp_path):
    assert "trimaran auth can-i" in run_as("nobody", "get pay/k")[1]
    (tmp_path / "policy.toml").write_text(POLICY)
    flags = ["--storage=memory", "--authorization=policy", "--policy-file=policy.toml"]
    with running(trimaran(tmp_path, *flags)) as server:
        assert "--cert or --auth-jwt-token" in ctl(server, f"snapshot save {tmp_path}/backup.db")[1]


def test_json_output_names_the_principal(run_as):
    answer = json.loads(run_as("alice", "auth can-i read pay/k -w json")[1])
    assert (answer["allowed"], answer["authorizer"], answer["user"]) == (True, "policy", "alice")
    assert "payments" in answer["groups"]


@pytest.mark.parametrize(
    ("question", "status", "message"),
    [
        ("read k --as olga", 2, "needs admin permission"),
        ("read k --as-group ops", 2, "needs admin permission"),
        ("read k --as-anonymous", 2, "needs admin permission"),
        ("read k --auth-jwt-token expired", 2, "invalid auth token"),
        ("read k --as=", 128, "need a name"),
        ("read k --as a --as-anonymous", 128, "cannot be combined"),
        ("put k", 128, "needs read, write or watch"),
        ("admin MemberList", 128, "not an admin RPC: expected one of Alarm, "),
    ],
)
def test_errors_are_not_reported_as_no(run_as, question, status, message):
    code, output = run_as("alice", f"auth can-i {question}")
    assert (code, message in output) == (status, True), output


@pytest.fixture(scope="module")
def plain(tmp_path_factory):
    with running(trimaran(tmp_path_factory.mktemp("plain"), "--storage=memory")) as server:
        yield server


def test_stored_roles_are_explained(plain):
    assert ctl(plain, "auth can-i write k") == (0, "yes - rbac: authentication is not enabled")
    setup = "user add root:pw, user add bob:pw, role add app, role grant-permission app read k, user grant-role bob app"
    for words in [*setup.split(", "), "auth enable"]:
        assert ctl(plain, words)[0] == 0
    assert ctl(plain, "auth can-i read k --user bob:pw") == (0, "yes - rbac: role app")
    assert ctl(plain, "auth can-i write k --user root:pw --as bob") == (1, NO_RULE)
    assert ctl(plain, "auth can-i read k") == (1, NO_RULE)


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"verb": "read"},
        {"verb": "read", "key": "?"},
        {"verb": "admin", "groups": [1]},
        {"verb": "admin", "usr": "a"},
    ],
)
def test_an_invalid_request_is_refused(plain, fields):
    request = Struct()
    request.update(fields)
    with grpc.insecure_channel(plain.address) as channel, pytest.raises(grpc.RpcError) as refused:
        channel.unary_unary(PATH)(request.SerializeToString(), timeout=30)
    assert refused.value.code() == grpc.StatusCode.INVALID_ARGUMENT


@pytest.mark.long
def test_etcd_is_reported_as_unsupported(tmp_path):
    with running(etcd(tmp_path)) as server:
        status, output = ctl(server, "auth can-i read k")
    assert (status, "does not support can-i" in output) == (2, True), output


@pytest.mark.source
def test_token_that_arrives_during_the_decision_does_not_get_the_anonymous_verdict(monkeypatch):
    token = "t" * 43

    async def ask():
        async with open_node(storage="memory", log=QUIET) as client:
            await client.auth.user_add("root", "secret")
            await client.auth.user_grant_role("root", "root")
            await client.auth.enable()
            access = client.node.pipeline.access
            explain = access.explain

            def adopt_and_explain(*arguments):
                access.callers.port.adopt(token, "root", 1)
                explain(*arguments)

            monkeypatch.setattr(access, "explain", adopt_and_explain)
            calls = [Waiting(PATH), Waiting(PATH)]
            for call in calls:
                call.metadata = {"token": token}
                client.node.methods[PATH].start(call, ParseDict({"verb": "admin"}, Struct()).SerializeToString())
                await call.over.wait()
            return calls

    early, late = trio.run(ask)
    assert early.status == (16, "etcdserver: invalid auth token")
    assert Struct.FromString(late.sent[0])["allowed"]

"""The warnings for user, role and auth commands whose result the authorizers ignore."""

import grpc
import pytest
from click.testing import CliRunner

from tests.servers import etcd, running, trimaran
from trimaran.hooks.policy import Authorizer
from trimaran_can_i import ignored
from trimaran_cli import main

ROLE_COMMANDS = [
    "user add root:pw",
    "role add app",
    "role grant-permission app read k",
    "user grant-role root app",
    "user get root --detail",
    "user list",
    "role get app",
    "role list",
    "role revoke-permission app k",
    "user revoke-role root app",
    "role delete app",
    "user add bob --no-password",
    "user delete bob",
    "auth enable",
]
ADMINS = "[roles.all]\nanonymous = true\nadmin = true\n"


def ctl(server, words):
    done = CliRunner().invoke(main, [*words.split(), f"--endpoints={server.url}"], catch_exceptions=False)
    assert done.exit_code == 0, done.output
    return done


def with_policy(folder, authorizers, policy=ADMINS):
    (folder / "policy.toml").write_text(policy)
    return running(trimaran(folder, "--storage=memory", f"--authorization={authorizers}", "--policy-file=policy.toml"))


@pytest.mark.parametrize(("authorizers", "warnings"), [("policy", 1), ("policy,rbac", 0)])
def test_commands_warn_only_without_rbac(tmp_path, authorizers, warnings):
    with with_policy(tmp_path, authorizers) as server:
        for words in ROLE_COMMANDS:
            done = ctl(server, words)
            assert done.stderr.count("Warning: stored roles have no effect") == warnings, words
            assert "Warning" not in done.stdout
        for words in ("auth disable", "auth status"):
            assert "the policy file applies even while" in ctl(server, words).stderr


@pytest.mark.parametrize("make", [trimaran, pytest.param(etcd, marks=pytest.mark.long)])
def test_default_member_and_etcd_cause_no_warning(tmp_path, make):
    with running(make(tmp_path)) as server:
        assert {ctl(server, words).stderr for words in [*ROLE_COMMANDS, "auth disable --user root:pw"]} == {""}


def test_caller_without_admin_permission_learns_nothing(tmp_path):
    with (
        with_policy(tmp_path, "policy", "[roles.all]\nanonymous = true\n") as server,
        grpc.insecure_channel(server.address) as channel,
    ):
        assert channel.unary_unary(ignored.PATH)(b"", timeout=30) == b""


def test_other_authorizers_may_read_the_roles():
    assert "unless another authorizer reads them" in ignored.warnings_for(["policy", "casbin"])["roles"]
    assert "roles" not in ignored.warnings_for([Authorizer(print, inline=True, stored_roles=True)])

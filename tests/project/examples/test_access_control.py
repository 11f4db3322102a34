"""docs/access-control.md and the Casbin example, on real members whose users have OIDC tokens."""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import time

import pytest
from click.testing import CliRunner

from tests.build import python_path
from tests.compatibility.interop.etcdctl import etcdctl
from tests.doc_examples import shown
from tests.plugins.auth.issuer import issuer
from tests.servers import REPOSITORY, running, trimaran
from trimaran_cli import main

pytestmark = pytest.mark.long

PAGE = (REPOSITORY / "docs" / "access-control.md").read_text()


def ctl(server, token, words):
    done = CliRunner().invoke(main, [*shlex.split(words), f"--endpoints={server.url}", f"--auth-jwt-token={token}"])
    return done.output.strip()


def member(folder, provider, *flags):
    return trimaran(folder, "--storage=memory", f"--auth-token=oidc,issuer={provider.url},audience=trimaran", *flags)


def token_for(server, provider, user, *groups):
    """A token, once the member has the keys to verify it."""
    token, deadline = provider.token(sub=user, groups=groups, iat=None, exp=time.time() + 600), time.monotonic() + 30
    while "invalid auth token" in ctl(server, token, "auth can-i read k"):
        assert time.monotonic() < deadline
    return token


def test_the_pages_configuration_commands_and_record_are_accurate(tmp_path):
    for name, content in re.findall(r"```toml\n# (\w+\.toml).*?\n(.*?)```", PAGE, re.DOTALL):
        with (tmp_path / name).open("a") as file:
            file.write(content)
    (tmp_path / "service.schema.json").write_text("{}")
    with issuer() as provider, running(member(tmp_path, provider, "--config-file=trimaran.toml")) as server:
        token = token_for(server, provider, "olga", "sre")
        commands = shown("access-control.md")
        assert len(commands) > 4
        for command, output in commands:
            assert ctl(server, token, command.removeprefix("trimaran ")).splitlines() == output
        assert "request is too large" in ctl(server, token, f"put payments/k {'x' * 4097}")
        assert "user name is empty" in etcdctl(server, "get", "payments/k")[2]
    records = [json.loads(line) for line in (tmp_path / "audit.log").read_text().splitlines()]
    records = [record for record in records if record["keys"]]
    assert [record["outcome"] for record in records] == ["ok", "rejected", "rejected", "denied"]
    varying = {"time": "", "address": ""}
    assert records[0] | varying == json.loads(re.search(r"```json\n(.*)", PAGE)[1]) | varying


def test_the_casbin_example_installs_and_decides(tmp_path):
    folder = shutil.copytree(REPOSITORY / "docs" / "examples" / "casbin_authorizer", tmp_path / "example")
    install = [sys.executable, "-m", "pip", "install", "-q", "--no-deps", "--no-build-isolation", "--no-index"]
    subprocess.run([*install, "--target", tmp_path / "site", folder], check=True)
    (folder / "trimaran_casbin.py").unlink()  # the member must use the installed copy
    with issuer() as provider:
        server = member(folder, provider, "--authorization=casbin")
        server.environment["PYTHONPATH"] = os.pathsep.join([python_path(), str(tmp_path / "site")])
        with running(server):
            alice = token_for(server, provider, "alice", "other", "payments")
            auditor = token_for(server, provider, "auditor")
            assert ctl(server, alice, "put payments/k v") == "OK"
            assert "granted" in ctl(server, alice, "lease grant 60")
            assert ctl(server, auditor, "get payments/ --prefix") == "payments/k\nv"
            assert ctl(server, alice, "auth can-i read payments/k") == "yes - casbin: payments-reader, read, payments/"
            for token, words in [
                (alice, "put other v"),
                (alice, "get payments/ --from-key"),
                (alice, "compaction 1"),
                (auditor, "put payments/k v"),
                (token_for(server, provider, "payments-writer"), "get payments/k"),
            ]:
                assert "permission denied" in ctl(server, token, words)

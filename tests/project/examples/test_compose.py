"""The commands for the cluster `prod` work as printed, in docs/compose.md and in the operator's pages."""

from __future__ import annotations

import re
import shlex
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.apps.cli.composed import read_until, shell, started
from tests.doc_examples import commands
from tests.servers import REPOSITORY, child_environment, free_ports

pytestmark = pytest.mark.long
RECOVERY = "disaster-recovery.md"
APPLICATION = """
import signal, sys, trimaran
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
{opening}
with store:
    store.put("private/{name}", store.get("public/greeting").value + b", only for us")
    signal.pause()
"""


def block(text, page="compose.md"):
    """The commands or code of the page's only example that contains `text`."""
    blocks = re.findall(r"```\w+\n(.*?)```", (REPOSITORY / "docs" / page).read_text(), re.DOTALL)
    scripts = ["\n".join(command for command, _ in commands(each)) or each.strip() for each in blocks]
    [found] = [each for each in scripts if text in f"\n{each}\n"]
    return found


class Reader:
    def __init__(self, folder):
        self.folder = folder

    def run(self, script):
        return shell(self.folder, f". prod/client/env; {script}").splitlines()

    def wait_for(self, command):
        self.run(f"timeout 60 bash -c {shlex.quote(f'until {command}; do sleep 0.2; done')}")

    def members(self):
        return sorted(line.split(", ")[2] for line in self.run("trimaran member list"))

    @contextmanager
    def cluster(self):
        with started(self.folder / "prod") as runner:
            read_until(runner)
            yield

    @contextmanager
    def running(self, command):
        environment = child_environment()
        environment["PATH"] = f"{Path(sys.executable).parent}:{environment['PATH']}"
        words = ["env", *shlex.split(command)]
        with subprocess.Popen(words, cwd=self.folder, env=environment) as process:
            try:
                yield
            finally:
                process.terminate()


def test_one_cluster_runs_as_servers_and_inside_an_application(tmp_path):
    reader = Reader(tmp_path)
    shell(tmp_path, f"{block('--storage')} --port {free_ports(6)}")
    with reader.cluster():
        reader.run(block("add-user"))
        reader.wait_for(
            "(. prod/users/alice/env; for at in ${ETCDCTL_ENDPOINTS//,/ }; do trimaran get public/ --endpoints $at || exit; done)"
        )
        assert reader.run(block("public/greeting")) == ["OK", "Error: etcdserver: permission denied"]
        reader.run(block("remove-user"))
        reader.run(block("renew"))

    for name in ("m1", "m2", "m3"):
        opening = block("\nstore = ", "members-in-workers.md").replace("m1", name)
        (tmp_path / f"{name}.py").write_text(APPLICATION.format(opening=opening, name=name))
    with ExitStack() as applications:
        for name in ("m1", "m2", "m3"):
            applications.enter_context(reader.running(f"python {name}.py"))
        reader.wait_for("[ $(trimaran get private/ --prefix | grep -c 'hello, only for us') = 3 ]")

    reader.run(f"{block('--verify', 'backup.md')} --encryption-key-file prod/m1/data.key")
    stored = {path: path.read_bytes() for path in (tmp_path / "prod").rglob("*") if path.is_file()}
    assert any("lmdb" in path.name or path.suffix == ".mdb" for path in stored)
    assert not [path for path, data in stored.items() if b"only for us" in data]


def test_members_change_and_the_backup_is_restored(tmp_path):
    reader = Reader(tmp_path)
    shell(tmp_path, f"trimaran cluster init prod --port {free_ports(12)}")
    with reader.cluster():
        reader.run("trimaran put hello world")
        reader.run(block("add-member", "clusters.md"))
        reader.run(block("remove-member", "clusters.md"))
        reader.run("trimaran cluster replace-member prod m3 m6")
    reader.run(block("cluster restore prod\n", RECOVERY))
    with reader.cluster():
        assert reader.members() == ["m1", "m2", "m6"]
        assert reader.run("trimaran get hello") == ["hello", "world"]


def test_cluster_recovers_from_one_member_and_from_a_snapshot(tmp_path):
    reader, port = Reader(tmp_path), free_ports(6)
    shell(tmp_path, f"trimaran cluster init prod --port {port}")
    with reader.cluster():
        reader.run(f"ETCDCTL_ENDPOINTS=127.0.0.1:{port}; trimaran put key saved; trimaran snapshot save backup.db")
    reader.run("rm -r prod/m2/data prod/m3/data")
    with reader.running(block("prod/m1/member.toml --force-new-cluster", RECOVERY)):
        reader.wait_for("trimaran put key later")
    with reader.cluster():
        assert reader.members() == ["m1", "m2", "m3"]
        assert reader.run("trimaran get key") == ["key", "later"]

    reader.run(block("--from backup.db", RECOVERY))
    with reader.cluster():
        assert reader.run("trimaran get key") == ["key", "saved"]

    reader.run("rm -r prod/m2/data prod/m3/data")  # so the key can only come from the salvage
    reader.run(block("salvage prod", RECOVERY))
    assert (tmp_path / "prod/m2/data/format").exists()
    with reader.cluster():
        assert reader.run("trimaran get key") == ["key", "saved"]

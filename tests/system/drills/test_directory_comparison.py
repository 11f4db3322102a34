"""A cluster on separate machines, whose operator skips the printed lines. `doctor` names the commands that make up for it."""

import json
import os
import re
import shutil
import signal
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from click.testing import CliRunner

import trimaran
from tests.apps.cli.composed import cli, files, read_until, shell, started
from tests.plugins.order.server import one_postgres
from tests.servers import free_ports, require_tool
from tests.system.cluster.harness import wait_for
from trimaran_cli import main

pytestmark = [pytest.mark.long, pytest.mark.cluster, pytest.mark.timeout(600)]
SCP = 'scp() { cp "${@#*:}"; }; '


class Site:
    def __init__(self, folder, stack, flags):
        self.prod, self.port, self._stack = folder / "prod", free_ports(2), stack
        hosts = ["--hosts", "127.0.0.1,127.0.0.2", "--port", self.port, "--backup-url", folder / "backup"]
        (folder / "backup").mkdir(parents=True, exist_ok=True)
        cli("cluster", "init", self.prod, *hosts, *flags)
        self.machines = shutil.copytree(self.prod / "hosts", folder / "machines")
        self.runners = [self.start(name) for name in ("m1", "m2")]
        for runner in self.runners:
            read_until(runner)

    def start(self, name, **variables):
        return self._stack.enter_context(started(self.machines / name, **variables))

    def configure(self, name, settings):
        """In the directory and on the machine."""
        for file in (self.prod / "hosts" / name / "member.toml", self.machines / name / "member.toml"):
            file.write_text(f"{settings}\n{file.read_text()}")

    def add(self, name, host):
        self.cluster("add-member", name, "--host", host)
        shutil.copytree(self.prod / "hosts" / name, self.machines / name)

    def id_of(self, name):
        return re.search(rf"(\w+), started, {name}", self.ctl("member", "list").stdout)[1]

    def stop(self, runner):
        runner.terminate()
        runner.wait()

    @contextmanager
    def logging(self, name, pattern):
        offset = (log := self.machines / name / "member.log").stat().st_size
        yield
        wait_for(pattern, lambda: re.search(pattern.encode(), log.read_bytes()[offset:]))

    def names(self):
        return sorted(re.findall(r"\bm\d", self.ctl("member", "list").stdout))

    def cluster(self, command, *words, code=0):
        return cli("cluster", command, self.prod, *words, code=code)

    def ctl(self, *words):
        names = {"cacert": "ca.crt", "cert": "root.crt", "key": "root.key"}
        flags = [f"--{flag}={self.prod / 'client' / name}" for flag, name in names.items()]
        flags += ["--command-timeout=30s", "--dial-timeout=30s"]
        return CliRunner().invoke(main, [*words, *flags, f"--endpoints=https://127.0.0.1:{self.port}"])

    def findings(self, unchecked=None):
        def complete_report():
            report = json.loads(self.ctl("doctor", "-w", "json").stdout or "null")
            if report and unchecked:
                return unchecked in str(report["not_checked"]) and report
            return report and not report["not_checked"] and report

        found = wait_for("a complete check", complete_report)["findings"]
        return {each["summary"]: each["next_step"] for each in found if each["check"] == "directory"}

    def follow(self, findings):
        for step in findings.values():
            shell(self.machines, SCP + re.search("`(.+?)`", step)[1])


@pytest.fixture(params=["tls", "nacl", "postgresql"])
def site(request, tmp_path):
    with ExitStack() as stack:
        flags = ["--transport", request.param]
        if request.param == "postgresql":
            flags = ["--order", "postgresql", "--order-option", f"dsn={stack.enter_context(one_postgres()).dsn()}"]
        yield Site(tmp_path, stack, flags)


@pytest.mark.parametrize("site", ["tls", "postgresql"], indirect=True)
def test_doctor_names_the_files_that_a_machine_lacks(site, tmp_path):
    assert site.findings() == {}
    older = shutil.copytree(site.prod, tmp_path / "older")
    site.cluster("add-user", "ada")
    wait_for("the warning", lambda: "m2 has not received policy.toml" in site.cluster("add-user", "bob"))
    site.cluster("remove-user", "ada")
    site.cluster("renew")
    site.cluster("renew", "--rekey", "root")
    found = site.findings()
    assert {f"m{n} has not received {name}" for n in (1, 2) for name in ("policy.toml", "ca.crl", "server.crt")} <= {
        *found
    }
    site.follow(found)
    assert site.findings() == {}

    refusal = cli("cluster", "add-user", rescued := shutil.copytree(older, tmp_path / "rescued"), "eve", code=1)
    shell(
        site.machines, SCP + "; ".join(re.findall("`(.+?)`", re.search("m1 rejects root's certificate.*", refusal)[0]))
    )
    shell(rescued, ". client/env; trimaran get k")
    shutil.copytree(site.prod / "client", older / "client", dirs_exist_ok=True)
    site.prod, before = older, files(older)
    assert "revocations that this directory lacks" in site.cluster("add-user", "eve", code=1)
    assert files(older) == before
    site.follow({summary: step for summary, step in site.findings().items() if "outdated" in summary})
    site.cluster("add-user", "eve")


@pytest.mark.parametrize("site", ["tls", "nacl"], indirect=True)
def test_removed_member_cannot_return_even_if_no_file_is_copied(site):
    site.cluster("remove-member", "m2")
    site.runners[1].wait()
    site.stop(site.runners[0])
    read_until(site.start("m1"))
    for loses_data in (False, True):
        if loses_data:
            shutil.rmtree(site.machines / "m2/data")
        with site.logging("m2", "removed permanently"):
            banned = site.start("m2")
        assert site.names() == ["m1"]
        site.stop(banned)
    site.follow(site.findings())
    with site.logging("m1", "peer_refused.*revoked|revoked.*peer_refused"):
        refused = site.start("m2")
    assert (site.findings(), site.names()) == ({}, ["m1"])
    site.stop(refused)
    site.cluster("add-member", "m3", "--host", "127.0.0.2")
    site.cluster("remove-member", "m2")
    assert "unstarted" in site.ctl("member", "list").stdout, "its successor at the same address stays"


@pytest.mark.parametrize("site", ["tls"], indirect=True)
def test_member_that_had_already_left_is_banned_until_it_is_added_again(site):
    member_id = site.id_of("m2")
    wait_for("the removal", lambda: site.ctl("member", "remove", member_id) and site.names() == ["m1"])
    site.runners[1].wait()
    site.cluster("remove-member", "m2")
    with site.logging("m2", "removed permanently"):
        banned = site.start("m2")
    site.stop(banned)
    assert "could return" in site.cluster("add-member", "m2", "--host", "127.0.0.2", code=1)
    site.follow(site.findings())
    site.cluster("add-member", "m2", "--host", "127.0.0.2")
    shutil.rmtree(site.machines / "m2")
    shutil.copytree(site.prod / "hosts/m2", site.machines / "m2")
    read_until(site.start("m2"))
    assert site.names() == ["m1", "m2"]


@pytest.mark.parametrize("site", ["postgresql"], indirect=True)
def test_repeated_removal_fails_while_the_member_still_uses_the_database(site):
    site.cluster("remove-member", "m2")
    assert "m2 was removed, but is a member" in site.findings()
    assert "m2 is still a member" in site.cluster("remove-member", "m2", code=1)
    site.stop(site.runners[1])
    site.cluster("remove-member", "m2")


@pytest.mark.parametrize("site", ["tls"], indirect=True)
def test_expired_root_certificate_is_not_mistaken_for_a_revoked_one(site, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr("trimaran_cli.deployment.certificates.CERTIFICATE_DAYS", -0.5)
        site.cluster("renew")
    assert "Not checked" in site.cluster("renew")
    assert site.ctl("get", "k").exit_code == 0


@contextmanager
def hung(runner):
    (member,) = (
        int(pid) for each in Path(f"/proc/{runner.pid}/task").glob("*/children") for pid in each.read_text().split()
    )
    os.kill(member, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(member, signal.SIGCONT)


def lacking_policy(*names):
    return {f"{name} has not received policy.toml" for name in names}


@pytest.mark.parametrize("site", ["tls"], indirect=True)
def test_learner_is_compared_unless_it_is_unstarted_or_hangs(site):
    site.add("m3", "127.0.0.3")
    assert not re.search("Found: m3|Not checked", site.cluster("renew", "--dry-run"))
    site.configure("m3", 'learner-mode = "standby"')
    learner = site.start("m3")
    wait_for("the learner", lambda: re.search("started, m3.*true", site.ctl("member", "list").stdout))
    site.follow(site.findings())
    site.cluster("add-user", "ada")
    assert {*site.findings()} == lacking_policy("m1", "m2", "m3")
    with hung(learner):
        assert {*site.findings(unchecked="the files of m3")} == lacking_policy("m1", "m2")
        assert "Not checked: the files of m3" in site.cluster("remove-member", "m3", "--dry-run")


@pytest.mark.parametrize("site", ["tls"], indirect=True)
def test_wrong_clock_hung_voter_and_allow_list_are_not_mistaken_for_a_revocation(site):
    for offset in ("-30d", "+900d"):
        output = shell(site.prod, f"{require_tool('faketime')} -f {offset} trimaran cluster renew . --dry-run 2>&1")
        assert "Not checked: whether the cluster matches" in output
    assert "a day ahead" in shell(site.prod, "faketime -f +3d trimaran cluster renew .", code=1)
    with hung(site.runners[1]):
        assert "listen but do not respond: m2." in site.cluster("remove-member", "m2", code=1)
    for runner in site.runners:
        site.stop(runner)
    for name in ("m1", "m2"):
        site.configure(name, 'client-cert-allowed-cn = "ada,rooted"')
    for runner in [site.start("m1"), site.start("m2")]:
        read_until(runner)
    assert "Not checked: whether the cluster matches" in site.cluster("add-user", "ada")


@pytest.mark.parametrize("site", ["tls"], indirect=True)
def test_embedded_member_with_an_allow_list_that_has_root(site, tmp_path):
    site.stop(site.runners[1])
    site.configure("m2", 'client-cert-allowed-cn = "ada,root"')
    older = shutil.copytree(site.prod, tmp_path / "older")
    with trimaran.open_node_blocking(config_file=site.machines / "m2/member.toml"):
        site.cluster("renew", "--rekey", "root")
        found = site.findings()
        assert "m2 has not received ca.crl" in found
        site.follow(found)
        assert site.findings() == {}
        assert "m2 rejects root's certificate" in cli("cluster", "add-user", older, "eve", code=1)


@pytest.mark.parametrize("site", ["tls"], indirect=True)
def test_member_that_joined_by_snapshot_enforces_an_earlier_ban(site):
    site.cluster("remove-member", "m2")
    site.runners[1].wait()
    site.stop(site.runners[0])
    site.configure("m1", "snapshot-count = 2\nsnapshot-catchup-entries = 1")
    read_until(first := site.start("m1"))
    for _ in range(10):
        site.ctl("put", "k", "v")
    site.add("m3", "127.0.0.3")
    # m3 accepts m2's certificate and knows its address, so only the ban keeps m2 out.
    shutil.copy(site.machines / "m1/peer-ca.crl", site.machines / "m3")
    banned, joining = (site.machines / name / "member.toml" for name in ("m2", "m3"))
    joining.write_text(joining.read_text() + "\n[members.m2]" + banned.read_text().partition("[members.m2]")[2])
    read_until(site.start("m3"))
    assert "snapshot_installed" in (site.machines / "m3/member.log").read_text()
    site.cluster("remove-member", "m1")
    first.wait()
    shutil.rmtree(site.machines / "m2/data")
    banned.write_text(banned.read_text().replace("members.m1", "members.m3").replace("127.0.0.1", "127.0.0.3"))
    with site.logging("m2", "removed permanently"):
        site.start("m2")

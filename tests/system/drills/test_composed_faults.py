"""The `cluster` commands with a dead member, with members that hang, and on a full disk."""

import itertools
import os
import re
import shutil
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest
from click.testing import CliRunner
from cryptography import x509

from tests.apps.cli.composed import (
    DOCTOR,
    HEALTHY,
    add_old_data,
    as_root,
    back_up,
    cli,
    files,
    read_until,
    shell,
    startable,
    started,
)
from tests.servers import REPOSITORY, free_ports
from trimaran import open_store_blocking
from trimaran_cli import main

pytestmark = [pytest.mark.long, pytest.mark.cluster, pytest.mark.timeout(600)]
PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")


def init(parent, disk=None):
    prod = (disk or parent) / "prod"
    cli("cluster", "init", prod, "--port", free_ports(8), "--backup-url", parent / "backup")
    return prod


@contextmanager
def serving(prod):
    """Yields the members' process IDs. At the end, the cluster must be healthy and have its data."""
    with started(prod) as runner:
        pids = {name: int(pid) for name, pid in re.findall(r"(m\d) \(pid (\d+)\)", read_until(runner))}
        as_root(prod, "trimaran put k v")
        yield pids
        assert as_root(prod, f"trimaran get k; {DOCTOR}") == f"k\nv\n{HEALTHY}"


@contextmanager
def hanging(*pids):
    try:
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        yield
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


@pytest.mark.parametrize("fault", ["dead", "hanging", "deleted", "no folder"])
def test_lost_member_is_replaced(tmp_path, fault):
    """docs/disaster-recovery.md, "A member is lost"."""
    with serving(prod := init(tmp_path)) as pids:
        os.kill(pids["m1"], signal.SIGSTOP if fault == "hanging" else signal.SIGKILL)
        if fault == "deleted":
            shutil.rmtree(prod / "m1/data")
        if fault == "no folder":
            shutil.rmtree(prod / "m1")
            cli("cluster", "replace-member", prod, "m1", "m4", "--dry-run")
            assert not (prod / "m1").exists()
        for _ in range(2):
            assert "m4 is a member" in shell(tmp_path, "trimaran cluster replace-member prod m1 m4")
        assert sorted(re.findall(r"started, (m\d)", as_root(prod, "trimaran member list"))) == ["m2", "m3", "m4"]
        assert (prod / "removed/m1.1/data/format").exists() == (fault in ("dead", "hanging"))
        assert len(x509.load_pem_x509_crl((prod / "m2/peer-ca.crl").read_bytes())) == 1


def recovery_steps(heading):
    page = (REPOSITORY / "docs/disaster-recovery.md").read_text().partition(f"# {heading}\n")[2]
    return re.findall(r"```sh\n(.*?)\n```", page, re.DOTALL)


def serve_once(folder, command, meanwhile=":"):
    wait = "until grep -qw ready log; do kill -0 $! || exit; sleep 0.1; done"
    return shell(folder, f": >log; {command} 2>log & {wait}; {meanwhile}; kill $!; wait $!")


@pytest.mark.parametrize("has_wal_dir", [False, True])
def test_application_continues_after_a_recovery_and_the_later_writes_can_be_read(tmp_path, has_wal_dir):
    def opened(names):
        members = pool.map(lambda name: open_store_blocking(prod / name / "member.toml"), names)
        return [stack.enter_context(each) for each in list(members)]

    prod, port = tmp_path / "prod", free_ports(8)
    cli("cluster", "init", prod, "--port", port, "--wrappers", "encrypted")
    for file in prod.glob("m?/member.toml") if has_wal_dir else ():
        file.write_text('wal-dir = "{config_dir}/wal"\n' + file.read_text())
    with ThreadPoolExecutor() as pool, ExitStack() as stack:
        first, second, _ = opened(["m1", "m2", "m3"])
        first.put("early", b"v")
        first.close()
        second.put("late", b"v")
        stack.close()
        serve_once(tmp_path, recovery_steps("The quorum is lost")[0])
        assert [(each.get("early").value, each.get("late")) for each in opened(["m1", "m2", "m3"])] == [
            (b"v", None)
        ] * 3
        before = files(prod / "m2/wal/set-aside") | files(prod / "m2/data/set-aside")
        copy, serve = recovery_steps("Read a copy of a member")[0].replace("-ID", "-*").rsplit("&&", 1)
        serve = serve.replace("12379", str(port + 6)).replace("12380", str(port + 7))
        read = f". prod/client/env; ETCDCTL_ENDPOINTS=https://127.0.0.1:{port + 6} trimaran get late"
        shell(tmp_path, copy)
        assert serve_once(tmp_path, serve.strip() + " --wal-dir copy/log-dir" * has_wal_dir, read) == "late\nv\n"
        assert files(prod / "m2/wal/set-aside") | files(prod / "m2/data/set-aside") == before


def test_cluster_moves_to_new_addresses(tmp_path):
    force, create = recovery_steps("All addresses have changed")[:2]
    with serving(prod := init(tmp_path)):
        as_root(prod, "trimaran put old v")
    port = free_ports(6)
    force = force.replace(":2379", f":{port}").replace(":2380", f":{port + 1}")
    serve_once(prod, force)
    shell(prod, re.sub(r"--hosts \S+ --backup-url \S+", f"--port {port}", create))
    with serving(prod / "moved"):
        assert as_root(prod / "moved", "trimaran get old") == "old\nv\n"


def test_commands_name_the_members_that_hang_and_can_be_repeated(tmp_path):
    with serving(prod := init(tmp_path)) as pids:
        with hanging(pids["m2"], pids["m3"]):
            assert "do not respond: m2, m3." in cli("cluster", "add-member", prod, "m4", code=1)
            with hanging(pids["m1"]):
                for command, *names in (["remove-member", "m1"], ["replace-member", "m1", "m4"]):
                    assert "do not respond: m1, m2, m3." in cli("cluster", command, prod, *names, code=1)
                assert "these are running: m1, m2, m3" in cli("cluster", "restore", prod, code=1)
                assert "already running" in shell(tmp_path, "trimaran cluster run prod", 1)
                assert sorted(each.name for each in prod.glob("m?")) == ["m1", "m2", "m3"]
                cli("cluster", "add-user", prod, "app")
                cli("cluster", "renew", prod)
        cli("cluster", "add-member", prod, "m4")
        cli("cluster", "remove-member", prod, "m1")


def fill_up(ballast):
    ballast.write_bytes(bytes(shutil.disk_usage(ballast.parent).free))


@pytest.fixture
def prod(tmp_path, small_disk):
    return init(tmp_path, small_disk)


def keys(prod):
    return {path.read_bytes() for path in prod.rglob("*.key")}


def repeat_with_more_space(prod, command, *words):
    """Begins without any space. No failure may lose a key, empty a file, or leave a partial one."""
    ballast, old_keys = prod.parent / "ballast", keys(prod)
    fill_up(ballast)
    for attempt in itertools.count():
        before = files(prod)
        result = CliRunner().invoke(main, ["cluster", command, str(prod), *words], catch_exceptions=False)
        assert keys(prod) >= old_keys
        if not result.exit_code:
            break
        assert re.search("(?s)Error: the step .*full disk, and repeat", result.output), result.output
        assert not [path for path, data in files(prod).items() if not data and before.get(path) != data]
        assert len(files(prod)) >= len(before)
        assert not [*prod.rglob("*.part"), *prod.rglob(".restoring")]
        os.truncate(ballast, ballast.stat().st_size - int(1.4**attempt) * PAGE_BYTES)
    assert attempt
    ballast.unlink()


def test_init_on_a_full_disk_says_how_to_start_over(small_disk):
    words = ["cluster", "init", small_disk / "prod", "--port", free_ports(6)]
    fill_up(small_disk / "ballast")
    assert "No space left" in cli(*words, code=1)
    (small_disk / "ballast").unlink()
    assert "empty the directory and repeat it" in cli(*words, code=1)
    shutil.rmtree(small_disk / "prod")
    cli(*words)


def test_full_disk_destroys_nothing_in_a_stopped_cluster(prod, tmp_path):
    back_up(tmp_path)
    add_old_data(prod.glob("m?"))
    for line in ("add-user app", "add-user gone", "renew", "remove-user gone", "restore"):
        repeat_with_more_space(prod, *line.split())
    assert (startable(prod.glob("m?")), len(list(prod.glob("m?/data.old.*/only-copy")))) == ({"new"}, 3)
    with started(prod) as runner:
        read_until(runner)
        assert as_root(prod, "trimaran get k; . users/app/env; trimaran put app/k v") == "k\nv\nOK\n"


def test_change_of_members_continues_after_a_full_disk(prod, tmp_path):
    """The members run from copies on another disk, as they do on several machines."""
    with serving(shutil.copytree(prod, tmp_path / "copy")):
        repeat_with_more_space(prod, "add-member", "m4")
        repeat_with_more_space(prod, "remove-member", "m4")

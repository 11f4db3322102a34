"""Recovery with the commands as they are printed. Each machine is a folder with its own address."""

import re
import shutil
from contextlib import ExitStack, contextmanager

import pytest

import trimaran
from tests.apps.cli.composed import as_root, cli, files, read_until, shell, started
from tests.plugins.order.server import one_postgres
from tests.plugins.tasks.backup.live import archived
from tests.servers import free_ports

pytestmark = [pytest.mark.long, pytest.mark.cluster, pytest.mark.timeout(600)]
HOSTS = ["127.0.0.1", "127.0.0.2", "127.0.0.3"]
VALUE = "paid-in-full"
STAND_INS = """
ssh() { (cd "../machines/$1" && shift && "$@"); }
scp() { cp -Rp "${@:1:$#-1}" "$(echo "${!#}" | sed -E 's|^([0-9.]+):|../machines/\\1/|')"; }
"""


def printed(output, word):
    return [line for line in re.findall(r"(?m)^(?:Next:)? +((?:scp|ssh|mkdir|trimaran) .*)", output) if word in line]


def run(prod, line):
    return shell(prod, STAND_INS + re.sub(r"[\d.]+:(?=/)", "", line))


def deliver(prod, output, times=1):
    for line in printed(output, "127.0.0.") * times:
        run(prod, line)


def new_machines(prod):
    shutil.rmtree(prod.parent / "machines", ignore_errors=True)
    for host in HOSTS:
        (prod.parent / "machines" / host).mkdir(parents=True)


def members(prod):
    return sorted(prod.parent.glob("machines/*/m?"))


@contextmanager
def serving(folders):
    with ExitStack() as stack:
        for runner in [stack.enter_context(started(each)) for each in folders]:
            read_until(runner)
        yield


def create(folder, *flags):
    new_machines(prod := folder / "prod")
    places = ["--hosts", ",".join(HOSTS), "--port", free_ports(6), "--backup-url", folder / "backup"]
    (folder / "backup").mkdir(parents=True, exist_ok=True)
    deliver(prod, cli("cluster", "init", prod, *places, *flags))
    with serving(members(prod)):
        write(prod)
        as_root(prod, "ETCDCTL_ENDPOINTS=${ETCDCTL_ENDPOINTS%%,*} trimaran snapshot save ../saved.db --plaintext")
        archived(folder / "backup")
    return prod


def write(prod):
    as_root(prod, f"trimaran put k {VALUE}; trimaran put later v")
    check(prod)


def check(prod):
    script = "for each in ${ETCDCTL_ENDPOINTS//,/ }; do ETCDCTL_ENDPOINTS=$each trimaran get k --print-value-only; done"
    assert as_root(prod, script).split() == [VALUE] * 3


def damage(member):
    for path in member.glob("data/log/*.seg"):
        path.write_bytes(path.read_bytes().replace(VALUE.encode(), VALUE.upper().encode()))


def test_intact_members_keep_running_and_the_damaged_one_is_replaced(tmp_path):
    cli("cluster", "init", prod := tmp_path / "prod", "--port", free_ports(8))
    with serving([prod]):
        write(prod)
    damage(prod / "m3")
    with started(prod) as runner:
        run(prod, *printed(read_until(runner), "replace-member"))
        read_until(runner, "m4 (pid")
        check(prod)
    assert runner.returncode == 0


def test_damaged_member_is_replaced_on_its_own_machine(tmp_path):
    *intact, damaged = members(prod := create(tmp_path))
    damage(damaged)
    with serving(intact):
        deliver(prod, run(prod, *printed(shell(damaged, "trimaran cluster run .", 1), "replace-member")))
        with serving([damaged.with_name("m4")]):
            check(prod)


@pytest.mark.parametrize("flags", ["", "--wrappers encrypted --transport nacl --storage lmdb"])
def test_cluster_is_rebuilt_from_one_salvaged_member_and_restored_on_new_machines(tmp_path, flags):
    first, second, _ = members(prod := create(tmp_path, *flags.split()))
    [history] = (tmp_path / "backup").glob("0*")
    shutil.rmtree(first / "data/log")
    shutil.rmtree(second)
    [salvage] = printed(shell(first, "trimaran cluster run .", 1), "salvage")
    report = shell(first, f"{salvage} --accept-unverified-auth", 3)
    assert "Warning" not in report
    old = files(first / "data.salvaged.1")
    for _ in range(2):
        deliver(prod, run(prod, *printed(report, "restore")), times=2)
    with serving(members(prod)):
        check(prod)
    assert files(first / "data.salvaged.1") == old

    new_machines(prod)
    deliver(prod, cli("cluster", "restore", prod, "--from", history))
    with serving(members(prod)):
        check(prod)


def test_encrypted_cluster_over_postgresql_is_restored_on_new_machines(tmp_path):
    with trimaran.open_node_blocking(data_dir=tmp_path / "lone") as node:
        node.put("k", VALUE.encode())
    cli("salvage", tmp_path / "lone", tmp_path / "salvaged")
    with one_postgres() as server:
        prod = create(tmp_path, "--order=postgresql", f"--order-option=dsn={server.dsn()}", "--wrappers=encrypted")
        for source in ("backup", "saved.db", "salvaged"):
            new_machines(prod)
            deliver(prod, cli("cluster", "restore", prod, "--from", tmp_path / source), times=2)
            with serving(members(prod)):
                check(prod)
                assert bool(as_root(prod, "trimaran get later")) == (source != "salvaged")


def test_members_over_postgresql_keep_running_if_one_cannot_start(tmp_path):
    with one_postgres() as server:
        order = ["--order=postgresql", f"--order-option=dsn={server.dsn()}", "--wrappers=encrypted"]
        cli("cluster", "init", prod := tmp_path / "prod", "--port", free_ports(8), *order)
        with serving([prod]):
            write(prod)
        (prod / "m3/data.key").write_text("damaged")
        with started(prod) as runner:
            run(prod, *printed(read_until(runner), "replace-member"))
            read_until(runner, "m4 (pid")
            check(prod)


def test_unsuitable_source_changes_nothing(tmp_path):
    cli("cluster", "init", prod := tmp_path / "prod", "--port", free_ports(6))
    with trimaran.open_node_blocking(data_dir=tmp_path / "lone") as node:
        node.put("k", b"v")
    assert "revision 102" in cli("cluster", "restore", prod, "--from", tmp_path / "lone", "--bump-revision", 100)
    before = files(prod)
    assert "single state" in cli("cluster", "restore", prod, "--from", tmp_path / "lone", "--to-rev", 2, code=2)
    assert "may lack writes" in cli("cluster", "restore", prod, "--from", prod / "m1/data", code=1)
    for flags in ([], ["--dry-run"]):
        assert "snapshot" in cli("cluster", "restore", prod, "--from", prod / "m1/member.toml", *flags, code=1)
    assert files(prod) == before

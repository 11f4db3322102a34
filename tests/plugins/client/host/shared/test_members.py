"""A shared store whose host is a member of a cluster."""

import os
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from click.testing import CliRunner

import trimaran
from tests.compatibility.released.released_build import package_path, released_build
from tests.plugins.client.embedded.programs import DEADLINE_S
from tests.plugins.client.host.shared.hosts import has_host, holding, hosts, releases, until
from tests.servers import free_port
from trimaran import errors, open_store_blocking
from trimaran_cli import main
from trimaran_client.file_locks import is_locked
from trimaran_host.shared.decision import Role, Step
from trimaran_host.shared.participant import Participant
from trimaran_host.shared.plan import DefaultTimeout
from trimaran_host.shared.run_directory import RunDirectory
from trimaran_host.shared.terms import Terms

pytestmark = [pytest.mark.long, pytest.mark.cluster]

WORKER = "store = trimaran.open_store_blocking('cluster.toml', name='a')"
A = Path("a")
QUOTA = 2 << 20
VALUE = os.urandom(100_000)


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    members = "".join(f'[members.{name}]\npeer-urls = "http://127.0.0.1:{free_port()}"\n' for name in "abc")
    Path("cluster.toml").write_text(f'data-dir = "{{name}}"\nquota-backend-bytes = {QUOTA}\n{members}')


def open_member(name, **settings):
    return open_store_blocking("cluster.toml", name=name, **settings)


@contextmanager
def opened(names, **retentions):
    def member(name):
        return open_member(name, auto_compaction_retention=retentions.get(name))

    with ThreadPoolExecutor() as pool, ExitStack() as stack:
        yield list(map(stack.enter_context, pool.map(member, names)))


def test_default_timeout_is_suspended_and_the_missing_members_are_named(caplog):
    with ThreadPoolExecutor() as pool:
        first = pool.submit(open_member, "a", open_timeout_s=DefaultTimeout(4))
        until(lambda: "waiting_for_members" in caplog.text or first.done())
        assert "missing=b, c" in caplog.text or "missing=c, b" in caplog.text
        with open_member("b"), first.result() as store:
            store.put("k", b"v")
            caplog.clear()
            until(lambda: "waiting_for_members" not in (RunDirectory(A).path / "notices").read_text())


def test_member_stops_with_its_last_worker_which_waits_for_it():
    with opened("bc"), holding(WORKER, ".") as worker:
        worker.communicate(b"\n", DEADLINE_S)
        assert RunDirectory(A).log.read_text().endswith(" stopped\n")


def test_worker_opens_the_store_beside_a_lingering_host_of_release_0_7(tmp_path):
    Path("slow").mkdir()  # that host would linger for longer than any test waits
    Path("slow/sitecustomize.py").write_text("from trimaran_host.shared import decision\ndecision.LINGER_S = 1e9")
    older = ["env", f"PYTHONPATH={package_path(released_build(tmp_path / 'old', 'f73f774'))}:slow"]
    with opened("bc"):
        with holding(WORKER, ".", older):
            until(lambda: is_locked(RunDirectory(A).member_lock))
        try:
            assert "retry in 20 s" in CliRunner().invoke(main, ["check", "a"]).output
            with open_member("a", open_timeout_s=DEADLINE_S) as store:
                store.put("k", b"v")
            assert releases(A) == ["0.7.0", trimaran.__version__]
        finally:
            if has_host(A):
                os.kill(hosts(A)[-1], signal.SIGKILL)


def fill(stores):
    for number in range(90):
        stores[number % len(stores)].put("k", VALUE)


@pytest.mark.parametrize("retention", [None, "24h"])
def test_history_never_stops_the_cluster_even_if_a_member_stays_down(retention, caplog):
    retentions = dict.fromkeys("abc", retention)
    with opened("abc", **retentions) as stores:
        fill(stores)
        until(lambda: "history_dropped" in caplog.text)
    with opened("ab", **retentions) as stores:
        fill(stores)
        assert stores[0].get("k", revision=stores[0].put("k", b"v").revision - 2).value == VALUE


@pytest.mark.parametrize("retention", ["0", "25h"])
@pytest.mark.parametrize("is_down", [False, True])
def test_other_retention_of_any_voter_is_never_cut_short(retention, is_down):
    with opened("abc", c=retention) as stores:
        stores[2].put("k", b"first")
    with opened("ab" if is_down else "abc", c=retention) as stores:
        with pytest.raises(errors.NoSpace):
            fill(stores)
        assert stores[0].get("k", revision=2).value == b"first"


def test_member_lock_is_held_only_while_there_are_clients():
    """A program of 0.7 joins a member that holds it, even one that is about to exit."""
    run = RunDirectory(A.absolute())
    run.create()
    with run.try_lock(run.host_lock) as lock:
        host = Participant(run, Terms(trimaran.__version__, {}), lock.fileno())
        host.is_member = lambda: True
        with run.add_client(host.terms.digest):
            assert (host.turn(Role.HOST), is_locked(run.member_lock)) == (Step.WAIT, True)
        assert (host.turn(Role.HOST), is_locked(run.member_lock)) == (Step.EXIT, False)

"""A shared store whose host is a member of a cluster."""

import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.apps.host.shared.hosts import holding, until
from tests.lib.client.embedded.programs import DEADLINE_S
from tests.servers import free_port
from trimaran import errors, open_store_blocking
from trimaran_host.shared.plan import DefaultTimeout
from trimaran_host.shared.run_directory import RunDirectory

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


def fill(stores):
    for number in range(90):
        stores[number % len(stores)].put("k", VALUE)


@pytest.mark.parametrize("retention", [None, "1h"])
def test_history_never_stops_the_cluster_even_if_a_member_stays_down(retention, caplog):
    retentions = dict.fromkeys("abc", retention)
    with opened("abc", **retentions) as stores:
        fill(stores)
        until(lambda: "history_dropped" in caplog.text)
    with opened("ab", **retentions) as stores:
        fill(stores)
        assert stores[0].get("k", revision=stores[0].put("k", b"v").revision - 2).value == VALUE


def test_cluster_keeps_its_history_if_every_member_has_a_retention_of_0():
    with opened("abc", **dict.fromkeys("abc", "0")) as stores:
        stores[2].put("k", b"first")
        with pytest.raises(errors.NoSpace):
            fill(stores)
        assert stores[0].get("k", revision=2).value == b"first"

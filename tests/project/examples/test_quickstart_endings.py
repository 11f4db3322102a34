"""Both shops take both endings of docs/growing.md unchanged. Neither their Unix user nor the cluster's is root."""

import os
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import count
from threading import Event

import httpx
import pytest

import trimaran
from tests.apps.host.shared.hosts import has_host, replace_host, until
from tests.project.examples.moving import check_output, empty_database, site, to_cluster, variables_of
from tests.project.examples.quickstart import (
    EXAMPLES,
    MOVE_BACK,
    ON_CLUSTER,
    ON_POSTGRESQL,
    SERVERS,
    TO_CLUSTER,
    TO_POSTGRESQL,
    EventSource,
    ready,
)

pytestmark = [pytest.mark.long, pytest.mark.cluster]

#: The orders from before the move: one was shipped, and one is still in the queue.
EARLIER = {"tea", "cake"}
PREPARE = """
import trimaran

with trimaran.open_store_blocking("data", backup_url="backup") as store:
    store.put("flags", b'{"orders_per_minute": 1000000}')
    store.work_queue("orders").enqueue(b'"cake"')
"""


@pytest.fixture(params=SERVERS)
def shop(request):
    """A shop that has run on one machine, and is stopped."""
    with site(EXAMPLES / request.param) as shop:
        with shop.serving("--workers=1", BACKUP_URL="backup") as http:
            assert ready(http).post("/orders/tea").status_code == 202
            wait_until_shipped(http, {"tea"})
        until(lambda: not has_host(shop.folder / "data"))
        shop.run('python -c "$PROGRAM"', PROGRAM=PREPARE)
        assert (shop.folder / "data/state.db").stat().st_uid != 0
        yield shop


def wait_until_shipped(http, items):
    source = EventSource()
    until(lambda: source.read(http.base_url) or items <= set(source.items))
    assert sorted(source.items) == sorted(set(source.items)), "an order was shipped twice"


def orders_around(kill, instances):
    """Place orders before, during and after `kill`. Returns those that were accepted."""

    def order():
        for number in count():
            if done.is_set():
                return
            with suppress(httpx.TransportError):
                if instances[number % len(instances)].post(f"/orders/{number}").status_code == 202:
                    accepted.add(str(number))

    def more_orders():
        before = len(accepted)
        until(lambda: len(accepted) > before + 20)  # more than the default flags allow

    accepted, done = set(), Event()
    with ThreadPoolExecutor() as pool:
        load = pool.submit(order)
        try:
            more_orders()
            kill()
            more_orders()
        finally:
            done.set()
    load.result()
    return accepted


def test_shop_moves_to_postgresql_and_survives_a_killed_member(shop, postgres):
    shop.variables["DATABASE_URL"] = empty_database(postgres)
    check_output(TO_POSTGRESQL, shop.run(TO_POSTGRESQL))
    shop.run("mkdir other && cp member.toml other")
    variables = variables_of(ON_POSTGRESQL)
    variables["BACKUP_URL"] = str(shop.folder / variables["BACKUP_URL"])  # it is not beside the second machine's store
    with shop.serving("--workers=1", **variables) as first:
        ready(first)  # so that its member leads
        with shop.serving("--workers=1", **variables | {"STORE": "other/member.toml"}) as second:
            accepted = orders_around(lambda: replace_host(shop.folder / "member"), [first, ready(second)])
            wait_until_shipped(second, EARLIER | accepted)
            assert "1000000" in shop.run("trimaran --endpoints ./member get flags")
            shop.run("trimaran --endpoints ./member put newest written-after-the-move")
    # gunicorn kills a worker whose host is still saving the snapshot that follows the killed member's gap.
    until(lambda: not any(has_host(shop.folder / each) for each in ("member", "other/member")))
    assert "current" in shop.run(f"trimaran backup status {variables['BACKUP_URL']}")
    shop.run(MOVE_BACK)
    assert "written-after-the-move" in shop.run("trimaran --endpoints ./data get newest")


def test_shop_moves_to_a_cluster_and_survives_a_killed_leader(shop):
    def kill_leader():
        with trimaran.open_store_blocking(f"profile://{shop.folder}/prod/client") as root:
            leader = root.maintenance.status().leader
            [name] = (each.name for each in root.cluster.members() if each.id == leader)
        os.kill(members[name], signal.SIGKILL)

    check_output(TO_CLUSTER, shop.run(to_cluster()))
    with shop.cluster() as members, shop.serving("--workers=2", **variables_of(ON_CLUSTER)) as http:
        accepted = orders_around(kill_leader, [ready(http)])
        wait_until_shipped(http, EARLIER | accepted)

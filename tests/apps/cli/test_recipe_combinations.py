"""`trimaran lock`, the lists of recipes and `dead-letter` over PostgreSQL, and with a learner."""

from types import SimpleNamespace

import pytest

from tests.apps.cli.busy_app import dead_letter, listed, running_job
from tests.apps.cli.ctl import WITHIN_S, process, trimaran
from tests.plugins.order.server import one_postgres
from tests.system.cluster.harness import cluster_of
from trimaran import connect_blocking, open_node_blocking

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def urls():
    with cluster_of(1) as cluster:
        learner = cluster.add(through="m1", learner=True)
        cluster.join(learner.name)
        cluster.wait_healthy(learner.name)
        yield SimpleNamespace(voter=f"http://{cluster.members['m1'].address}", learner=f"http://{learner.address}")


def try_lock(store):
    with process(store, "lock", "app/deploy", "--timeout=0", "echo", "ran") as command:
        out, _ = command.communicate(timeout=WITHIN_S)
        return command.returncode, out


def check_commands(url, client):
    store = SimpleNamespace(url=url)
    assert try_lock(store) == (0, "ran\n")
    with client.lock("app/deploy", label="web-1", ttl_s=600):
        assert try_lock(store) == (75, "")
        assert [(row["role"], row["label"]) for row in listed(store, "list", "locks")] == [("holder", "web-1")]
    with running_job(client, "app/report"):
        assert [row["state"] for row in listed(store, "list", "periodic")] == ["running"]
    job_id = dead_letter(client, "app/mail", b"v")
    assert [row["id"] for row in listed(store, "dead-letter", "list", "app/mail")] == [job_id]
    assert trimaran(store, "dead-letter", "requeue", "app/mail", job_id).code == 0
    assert [(row["depth"], row["dead"]) for row in listed(store, "list", "queues")] == [(1, 0)]


def test_commands_see_another_members_recipes_over_postgresql():
    with one_postgres() as postgres:
        settings = {"order": "postgresql", "order_option": {"dsn": postgres.dsn()}}
        with (
            open_node_blocking(name="one", listen_client_urls=["http://127.0.0.1:0"], **settings) as one,
            open_node_blocking(name="two", **settings) as two,
        ):
            check_commands(one.client_urls[0], two)


def test_commands_skip_a_learner_among_the_endpoints(urls):
    with connect_blocking(urls.voter) as client:
        check_commands(f"{urls.learner},{urls.voter}", client)


@pytest.mark.parametrize(
    "words",
    [
        "lock l --timeout=0",
        "list locks",
        "list periodic",
        "list queues",
        "dead-letter list q",
        "dead-letter requeue q 1",
    ],
)
def test_learner_as_the_only_endpoint_is_reported(urls, words):
    code, out, err = trimaran(SimpleNamespace(url=urls.learner), *words.split())
    assert (code, out) == (1, "")
    assert "rpc not supported for learner" in err

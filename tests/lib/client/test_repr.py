"""The objects that a program holds show their names, and no password."""

import pytest

import trimaran
from trimaran import recipes


@pytest.fixture
def node():
    with trimaran.open_node_blocking(storage="memory") as node:
        yield node


def test_recipes_show_their_names(node):
    made = [node.lock, node.election, node.work_queue, node.queue, node.priority_queue, node.namespace]
    made += [lambda name: node.periodic(name, 60), lambda name: node.typed(int).live(name, default=0)]
    made += [lambda name: recipes.BlockingBarrier(node, name), lambda name: recipes.BlockingCache(node, name)]
    for make in made:
        blocking = make("printer")
        assert repr(blocking) == f"<{type(blocking).__name__} 'printer'>"
    assert repr(node.lock("printer")._inner) == "<Lock 'printer'>"
    assert repr(node.lock(b"\xff\n")) == r"<BlockingLock '\\xff\n'>"


def test_values_of_blocks_show_their_names_also_afterwards(node):
    orders = node.work_queue("orders")
    job_id = orders.enqueue(b"secret")
    with (
        node.lock("a") as lock,
        node.election("b").campaign(b"secret") as leadership,
        node.watch("c") as watch,
        node.semaphore("d", 1) as permit,
        node.lease(10) as lease,
        orders.take() as job,
    ):
        held, lease_id = [lock, leadership, watch, permit, lease, job], lease.id
    consumer = orders.consume(print)
    node.close()
    names = [repr(each).split("'")[1] for each in (*held, consumer)]
    assert names == ["a", "b", "c", "d", f"{lease_id:x}", job_id, "orders"]


def test_client_shows_its_endpoints_without_credentials(tmp_path):
    endpoint = f"unix://{tmp_path}/none"
    for credentials in ({"user": "ada", "password": "secret"}, {"token": "secret"}):
        with trimaran.connect_blocking(endpoint, **credentials) as client:
            assert repr(client) == f"<BlockingRemoteClient {endpoint!r}>"
        assert repr(client) == f"<BlockingRemoteClient {endpoint!r}>"
        assert "secret" not in repr(trimaran.connect(endpoint, **credentials))


def test_object_whose_constructor_has_failed_shows_its_class():
    assert repr(object.__new__(recipes.BlockingWorkQueue)) == "<BlockingWorkQueue>"


def test_node_shows_its_directory(tmp_path):
    with trimaran.open_node_blocking(data_dir=tmp_path / "data") as node:
        assert repr(node) == f"<BlockingNode '{tmp_path / 'data'}'>"


def test_django_objects_show_their_names_without_opening_the_store():
    django = pytest.importorskip("trimaran_django", reason="needs Django (the dev extra)")
    made = [django.store.lock("a"), django.store.work_queue("b"), django.store.periodic("c", 60), django.store]
    assert [repr(each).partition(" ")[2] for each in made] == ["'a'>", "'b'>", "'c'>", ""]

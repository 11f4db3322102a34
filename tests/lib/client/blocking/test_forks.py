"""A connected client in a forked child. test_threads.py has what the child must not inherit."""

import gc

import pytest

import trimaran
from tests.lib.client.embedded.programs import run

PRELUDE = """
        import multiprocessing, sys, threading, warnings, trimaran
        from trimaran import recipes
        from trimaran.client import JSON, ClientClosed
        warnings.simplefilter("ignore", DeprecationWarning)  # fork in a process with threads

        def in_child(function):
            child = multiprocessing.get_context("fork").Process(target=function)
            child.start()
            child.join()
"""


@pytest.fixture
def url():
    with trimaran.open_node_blocking(storage="memory", listen_client_urls="http://localhost:0") as node:
        yield node.client_urls[0]


def test_client_and_its_views_reconnect_in_a_forked_child(tmp_path, url):
    program = """
        def use():
            typed.put("typed", [1])
            queue.enqueue(b"job")
            with queue.take() as job, election.campaign(b"me"):
                print(job.value, election.leader().value, len(cluster.members()), view.increment("n"), flush=True)

        client = trimaran.connect_blocking("unix://missing.sock")
        client.set_endpoints(sys.argv[1])
        with client, client.lock("lock") as lock:
            view = recipes.ordered_blocking(client.using(timeout_s=30).namespace("app/"))
            typed, queue = view.typed(JSON), recipes.BlockingWorkQueue(view, "jobs")
            election, cluster = view.election("leader"), client.cluster
            in_child(lambda: (use(), in_child(use), client.close()))
            use()
            print(client.get("app/typed").version, client.txn(compare=[lock.held]).succeeded)
    """
    assert run(PRELUDE + program, tmp_path, url) == [*(f"b'job' b'me' 1 {n}" for n in (1, 2, 3)), "3 True"]


def test_threads_of_a_child_end_up_with_one_client(tmp_path, url):
    program = """
        def use():
            barrier.wait()
            client.increment("n")
            portals.add(client._portal)

        def race():
            threads = [threading.Thread(target=use) for _ in range(barrier.parties)]
            for thread in threads:
                thread.start()
            for thread in threads:
                thread.join()
            print(len(portals), client.get("n").value)
            client.close()
            for thread in set(threading.enumerate()) - {threading.current_thread()}:
                if thread.name.startswith("trimaran"):
                    thread.join()

        barrier, portals = threading.Barrier(6), set()
        with trimaran.connect_blocking(sys.argv[1]) as client:
            client.get("n")
            in_child(race)
    """
    assert run(PRELUDE + program, tmp_path, url) == ["1 b'6'"]


def test_closed_client_stays_closed_in_a_child(tmp_path, url):
    program = """
        def use():
            try:
                view.get("k")
            except ClientClosed:
                print("closed", threading.active_count())

        with trimaran.connect_blocking(sys.argv[1]) as client:
            view = client.namespace("app/")
            in_child(lambda: (client.close(), use()))
        in_child(use)
    """
    assert run(PRELUDE + program, tmp_path, url) == ["closed 1"] * 2


def test_clients_thread_imports_nothing_after_it_has_opened(tmp_path, url):
    """A fork during an import leaves the module's lock held in the child, forever."""
    program = """
        with trimaran.connect_blocking(sys.argv[1]) as client:
            loaded = set(sys.modules)
            with client.lock("lock"), client.watch("n") as watch:
                client.increment("n")
                watch.next()
            print(sorted(set(sys.modules) - loaded))
    """
    assert run(PRELUDE + program, tmp_path, url) == ["[]"]


def test_child_keeps_a_relative_socket_after_a_change_of_directory(tmp_path):
    program = """
        import os
        settings = {"storage": "memory", "log_level": "error", "listen_client_urls": "unix://s"}
        with trimaran.open_node_blocking(**settings) as own, trimaran.connect_blocking("unix://s") as client:
            os.mkdir("other")
            os.chdir("other")
            with trimaran.open_node_blocking(**settings) as other:
                in_child(lambda: client.put("k", b""))
                print(own.get("k") is not None, other.get("k"))
    """
    assert run(PRELUDE + program, tmp_path) == ["True None"]


@pytest.mark.parametrize("before", ["pass", "use()", "[blocks.enter_context(each) for each in (live, cache, names)]"])
def test_live_values_caches_and_resolvers_follow_changes_in_each_process(tmp_path, url, before):
    program = f"""
        import contextlib

        def use():
            live.value, len(cache), names.addresses
            changes = cache.changes()
            n = client.increment("n")
            manager.add("service/a", recipes.Endpoint(str(n)))
            while live.next() != n or live.value != n:
                pass
            while int(next(changes).kv.value) != n:
                pass
            next(_ for _ in names if names.addresses == (str(n),))
            return int(cache.get("n").value) == n

        def show():
            print(use(), flush=True)

        with trimaran.connect_blocking(sys.argv[1], timeout_s=200) as client, contextlib.ExitStack() as blocks:
            manager = recipes.BlockingEndpointManager(client, "service")
            live, names = client.typed(JSON).live("n", default=0), manager.resolver()
            cache = recipes.BlockingCache(client, "n")
            {before}
            in_child(lambda: (show(), in_child(show), blocks.close()))
            show()
    """
    assert run(PRELUDE + program, tmp_path, url) == ["True"] * 3


def test_live_value_without_a_block_is_open_while_it_is_referenced():
    with trimaran.open_node_blocking(storage="memory") as node:
        live = node.typed(trimaran.client.JSON).live("k")
        with pytest.raises(KeyError):
            live.next()
        node.put("k", b"1")
        loop = iter(live)
        del live
        gc.collect()
        assert next(loop) == 1
        node.put("k", b"2")
        assert next(loop) == 2
        del loop
        while node._portal.calls:
            gc.collect()
            node.get("k")


def test_live_value_does_not_reopen_after_its_block():
    with trimaran.open_node_blocking(storage="memory") as node:
        live = node.typed(trimaran.client.JSON).live("k", default=1)
        assert live.value == 1
        with live:
            assert live.value == 1
        with pytest.raises(trimaran.client.NotOpen):
            _ = live.value

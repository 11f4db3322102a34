"""Processes that open one directory, and die."""

import os
import re
import resource
import shutil
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import anyio
import pytest

import trimaran
from tests.apps.host.shared.hosts import has_host, holding, hosts, replace_host, until
from tests.lib.client.embedded.programs import DEADLINE_S, run
from trimaran import errors
from trimaran_client.remote import channel
from trimaran_client.remote.visits import has_visitors

HOLDER = """
    store = trimaran.open_store_blocking(".")
    lock = store.lock("jobs", ttl_s=3600).__enter__()
"""


@pytest.mark.anyio
async def test_async_and_blocking_clients_share_one_host(tmp_path):
    async with trimaran.open_store(tmp_path) as store, store.watch("k") as watch:
        with trimaran.open_store_blocking(tmp_path) as other:
            other.put("k", b"v")
        assert (await anext(watch)).kv.value == b"v"
        await anyio.to_thread.run_sync(replace_host, tmp_path)
        await store.put("k", b"w")
        assert (await anext(watch)).kv.value == b"w"
    assert len(hosts(tmp_path)) == 2
    assert not has_host(tmp_path)


@pytest.mark.anyio
async def test_store_that_closes_just_as_it_connects_is_no_earlier_client_of_the_next_host(tmp_path, monkeypatch):
    class ReadyAtClose:
        """Like an event that was set just before its waiter was cancelled."""

        def __init__(self, event):
            self.set, self.is_set, self._wait = event.set, event.is_set, event.wait

        async def wait(self):
            await self._wait()
            answered.set()
            with suppress(anyio.get_cancelled_exc_class()):
                await anyio.sleep_forever()

    def late_link(*arguments, real=channel.ServerLink):
        link = real(*arguments)
        link.ready = ReadyAtClose(link.ready)
        return link

    answered = anyio.Event()
    monkeypatch.setattr(channel, "ServerLink", late_link)
    async with trimaran.open_store(tmp_path):
        await answered.wait()
    assert not has_visitors(tmp_path)


def test_concurrent_openers_start_one_host_and_leave_an_ordinary_directory(tmp_path):
    with ThreadPoolExecutor(6) as pool:
        stores = list(pool.map(trimaran.open_store_blocking, [tmp_path / "data"] * 6))
        assert sorted(pool.map(lambda store: store.increment("n"), stores)) == [1, 2, 3, 4, 5, 6]
        with pytest.raises(trimaran.StorageLockedError):
            trimaran.open_node_blocking(data_dir=tmp_path / "data")
        list(pool.map(lambda store: store.close(), stores))
    assert len(hosts(tmp_path / "data")) == 1
    with trimaran.open_node_blocking(data_dir=shutil.copytree(tmp_path / "data", tmp_path / "copy")) as node:
        assert node.get("n").value == b"6"


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM])
def test_calls_locks_and_watches_outlast_the_host(tmp_path, number):
    with trimaran.open_store_blocking(tmp_path) as store, store.lock("jobs") as lock, store.watch("n") as watch:
        store.increment("n")
        os.kill(hosts(tmp_path)[0], number)
        while len(hosts(tmp_path)) < 2:
            assert store.get("n").value == b"1"
        assert store.txn(compare=[lock.held], success=[trimaran.Put("n", b"2")])
        assert [watch.next(DEADLINE_S).kv.value for _ in range(2)] == [b"1", b"2"]


def test_write_in_flight_reports_an_unknown_outcome(tmp_path, monkeypatch):
    (tmp_path / "fatal.py").write_text("import os\ndef die(request):\n    request.puts and os._exit(1)")
    program = """
        import fatal, logging, trimaran
        logging.disable()
        with trimaran.open_store_blocking("data", admission=[fatal.die]) as store:
            for _ in range(2):
                try:
                    store.put("k", b"")
                except trimaran.errors.ConnectionLost as error:
                    print(error.retry_safe, store.get("k"))
    """
    assert run(program, tmp_path) == ["False None"] * 2


@pytest.mark.parametrize("with_host", [False, True])
def test_dead_process_loses_its_locks_but_not_its_lasting_leases(tmp_path, with_host):
    program = """
    store = trimaran.open_store_blocking(".")
    orphan = store.session(ttl_s=3600).__enter__()
    store.put("k/orphan", b"", lease=orphan.lease_id)
    for name, options in {"own": {}, "chosen": {"lease_id": 7}, "left": {"revoke": False}}.items():
        store.put(f"k/{name}", b"", lease=store.lease(3600, **options).__enter__().id)
    store.put("k/ttl", b"", ttl_s=3600)
    store.lock("jobs", ttl_s=3600).__enter__()
    orphan.orphan()
    """
    with holding(program, tmp_path) as holder, trimaran.open_store_blocking(tmp_path) as store:
        if with_host:
            os.kill(hosts(tmp_path)[0], signal.SIGSTOP)
        holder.kill()
        if with_host:
            replace_host(tmp_path)
        with store.lock("jobs", timeout_s=DEADLINE_S):
            assert [kv.name for kv in store.get_prefix("k/")] == ["k/chosen", "k/left", "k/orphan", "k/ttl"]


def test_forked_child_does_not_keep_its_dead_parents_lock(tmp_path):
    program = HOLDER + "    import os; os.fork() or (store.get('k'), os.read(0, 1), os._exit(0))"
    with trimaran.open_store_blocking(tmp_path) as store, holding(program, tmp_path) as parent:
        parent.kill()
        with store.lock("jobs", timeout_s=DEADLINE_S) as lock:
            assert store.txn(compare=[lock.held])
    until(lambda: not has_host(tmp_path))


def test_host_exits_after_its_last_client_is_killed(tmp_path):
    with holding(HOLDER, tmp_path):
        assert has_host(tmp_path)
    until(lambda: not has_host(tmp_path))
    assert sorted(os.listdir(tmp_path / "trimaran.run")) == ["host.lock", "host.log", "join.lock", "ports", "terms"]
    with trimaran.open_node_blocking(data_dir=tmp_path) as node:
        assert node.leases() == ()


def test_program_that_never_closes_the_store_leaves_no_host_or_child(tmp_path):
    program = """
        import os, warnings, trimaran
        warnings.simplefilter("ignore", ResourceWarning)
        store = trimaran.open_store_blocking(".")
        try:
            os.wait()
        except ChildProcessError:
            print("no child")
    """
    assert run(program, tmp_path) == ["no child"]
    assert not has_host(tmp_path)


def test_deleted_store_is_not_replaced_by_an_empty_one(tmp_path):
    with trimaran.open_store_blocking(tmp_path / "data", client_options={"dial_timeout_s": 1}) as store:
        (tmp_path / "data").rename(tmp_path / "moved")
        until(lambda: not has_host(tmp_path / "moved"))
        with pytest.raises(errors.NotSent, match="deleted, moved or replaced"):
            store.get("k")
    assert not (tmp_path / "data").exists()


def test_store_recovers_once_a_host_can_start_again(tmp_path):
    policy = tmp_path / "policy.toml"
    policy.write_text("[roles.all]\nembedded = true\nadmin = true")
    settings = {"authorization": "rbac,policy", "policy_file": policy, "client_options": {"dial_timeout_s": 2}}
    with trimaran.open_store_blocking(tmp_path / "data", **settings) as store:
        aside = policy.rename(tmp_path / "aside")
        os.kill(hosts(tmp_path / "data")[0], signal.SIGKILL)
        until(lambda: "policy.toml" in str(store.passed_over))
        with pytest.raises(errors.NotSent, match=r"policy\.toml"):
            store.get("k")
        aside.rename(policy)
        until(lambda: not store.passed_over)
        assert store.get("k") is None


def test_program_has_roots_permissions_unless_it_logs_in(tmp_path):
    with trimaran.open_store_blocking(tmp_path, listen_client_urls=f"unix://{tmp_path}/public") as store:
        for user in ("root", "reader"):
            store.auth.user_add(user, "secret")
        store.auth.user_grant_role("root", "root")
        store.auth.enable()
        store.put("k", b"x" * 1_000_000)
        assert len(store.get("k").value) == 1_000_000
        reader = trimaran.open_store_blocking(
            tmp_path,
            listen_client_urls=f"unix://{tmp_path}/public",
            client_options={"user": "reader", "password": "secret"},
        )
        with reader, pytest.raises(errors.PermissionDenied):
            reader.get("k")
        with trimaran.connect_blocking(f"unix://{tmp_path}/public") as other, pytest.raises(errors.UserEmpty):
            other.get("k")


@pytest.mark.long
def test_store_opens_and_replaces_its_host_under_asyncio_while_the_time_is_frozen(tmp_path):
    program = """
        import asyncio, freezegun, logging, os, pathlib, re, trimaran, trimaran_testing
        logging.disable()

        async def main():
            async with trimaran.open_store("data") as store, store.lock("jobs"):
                await store.increment("n")
                log = pathlib.Path("data/trimaran.run/host.log")
                os.kill(int(re.search("([0-9]+). INFO ready", log.read_text())[1]), 9)
                while log.read_text().count("INFO ready") < 2:
                    await store.get("n")
                print(await store.increment("n"))

        with trimaran_testing.keep_timers_running(), freezegun.freeze_time("2024-01-01"):
            asyncio.run(main())
    """
    assert run(program, tmp_path) == ["2"]


def test_user_who_connected_before_auth_was_enabled_is_not_the_program(tmp_path):
    with trimaran.open_store_blocking(tmp_path) as store:
        early = trimaran.open_store_blocking(tmp_path, client_options={"user": "root", "password": "wrong"})
        early.get("k")
        store.auth.user_add("root", "secret")
        store.auth.user_grant_role("root", "root")
        store.auth.enable()
        with early, pytest.raises(errors.AuthFailed):
            early.get("k")


def test_dead_process_loses_its_lock_under_a_policy_without_a_role_for_the_program(tmp_path):
    policy = tmp_path / "policy.toml"
    policy.write_text('[roles.all]\nanonymous = true\nallow = [{ prefix = "", access = "readwrite" }]')
    anonymous = {"metadata": [("trimaran-has-user", "true")]}
    options = {"authorization": "policy", "policy_file": str(policy), "client_options": anonymous}
    options["audit_log"] = str(tmp_path / "audit.log")
    with trimaran.open_store_blocking(tmp_path, **options) as store:
        with holding(HOLDER.replace('"."', f'".", **{options}'), tmp_path):
            assert store.get_prefix("jobs").count == 1
        until(lambda: store.get_prefix("jobs").count == 0)
        until(lambda: re.search("LeaseRevoke.*jobs/", (tmp_path / "audit.log").read_text()))


def test_deleted_socket_comes_back(tmp_path):
    with trimaran.open_store_blocking(tmp_path) as store:
        store.put("k", b"v")
        (tmp_path / "trimaran.run/socket").unlink()
        with trimaran.open_store_blocking(tmp_path) as other:
            assert other.get("k").value == b"v"


def test_forked_child_does_not_recreate_a_moved_store(tmp_path):
    program = """
        import logging, os, warnings, trimaran
        warnings.simplefilter("ignore", DeprecationWarning)  # fork in a process with threads
        logging.disable()
        with trimaran.open_store_blocking("data") as store:
            os.rename("data", "moved")
            if not os.fork():
                try:
                    store.get("k")
                except trimaran.StorageError:
                    print(os.listdir())
                os._exit(0)
            os.wait()
    """
    assert run(program, tmp_path) == ["['moved']"]


@pytest.mark.long
def test_host_that_cannot_write_is_replaced_without_losing_a_write(tmp_path):
    written = set()
    with trimaran.open_store_blocking(tmp_path) as store, store.lock("jobs") as lock:
        resource.prlimit(hosts(tmp_path)[0], resource.RLIMIT_FSIZE, (1 << 20, 1 << 20))
        for number in range(100):
            with suppress(errors.ApiError):  # the one in flight when the host stops
                store.put(f"k/{number}", b"x" * 50_000)
                written.add(f"k/{number}")
        assert len(hosts(tmp_path)) == 2
        assert "k/99" in written
        assert {kv.name for kv in store.get_prefix("k/")} >= written
        assert store.txn(compare=[lock.held], success=[trimaran.Put("after")])


def test_long_log_is_rotated(tmp_path):
    log = tmp_path / "trimaran.run/host.log"
    with trimaran.open_store_blocking(tmp_path):
        os.truncate(log, 5 << 20)
        until(log.with_name("host.log.1").exists)
    assert "INFO stopped" in log.read_text()
    assert "INFO ready" not in log.read_text()


def test_program_that_has_closed_its_standard_streams_starts_the_next_host(tmp_path):
    program = """
        import logging, os, re, signal, trimaran
        from pathlib import Path
        logging.disable()
        with trimaran.open_store_blocking(".") as store:
            store.put("k", b"v")
            host = re.search(r"(\\d+)] INFO ready", Path("trimaran.run/host.log").read_text())[1]
            os.closerange(0, 3)
            os.kill(int(host), signal.SIGKILL)
            assert store.get("k").value == b"v"
    """
    run(program, tmp_path)
    assert len(hosts(tmp_path)) == 2

"""When a shared store's reads are cached, and how much is kept. test_read_history.py checks that they are current."""

import asyncio
import socket

import pytest

import trimaran
from tests.apps.host.shared.hosts import until
from tests.plugins.order.server import one_postgres
from tests.plugins.tasks.backup.live import cli
from trimaran import open_store_blocking
from trimaran_client import ClientClosed
from trimaran_host.shared import read_cache
from trimaran_support.socket_paths import socket_address


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    with open_store_blocking(path := tmp_path_factory.mktemp("cached")):
        yield path


def offers_counters(data):
    with socket.socket(socket.AF_UNIX) as connection, socket_address(f"{data}/trimaran.run/counters") as address:
        until(lambda: connection.connect_ex(address) == 0)
        return bool(connection.recv(1))


def cache_of(store):
    return store._inner.backend.caller.cache


def is_hit(store, key):
    return isinstance(cache_of(store).look_up(key), tuple)


def test_read_cache_is_bounded(folder, monkeypatch):
    monkeypatch.setattr(read_cache, "BYTES_MAX", 10_000)
    with open_store_blocking(folder) as store:
        until(lambda: cache_of(store))
        store.put("large", bytes(2_000))
        for key in (keys := [b"missing/%d" % number for number in range(100)] + [b"large"]):
            store.get(key)
        hits = [is_hit(store, key) for key in keys]
        assert (hits[-2:], sum(hits) <= 25) == ([True, False], True)


def test_cache_is_not_used_after_closing(folder):
    with open_store_blocking(folder) as store:
        until(lambda: cache_of(store))
        store.put(key := str(folder), b"here")
        assert [store.get(key).value for _ in range(3)] == [b"here"] * 3
    with pytest.raises(ClientClosed):
        store.get(key)


def test_loop_of_cached_reads_lets_other_tasks_run(folder):
    async def main():
        async with trimaran.open_store(folder) as store:
            await asyncio.to_thread(until, lambda: store.backend.caller.cache)
            await store.get("flag")
            writing = asyncio.create_task(store.put("flag", b""))
            while not await store.get("flag"):
                pass
            return await writing

    assert asyncio.run(main()).revision


@pytest.mark.long
def test_reads_of_an_encrypted_store_are_cached(tmp_path):
    cli("encryption", "add-key", key := str(tmp_path / "data.key"))
    options = {"wrapper.encrypted": {"key_file": key}}
    with open_store_blocking(tmp_path / "data", wrappers="encrypted", plugin_options=options) as store:
        until(lambda: cache_of(store))
        assert offers_counters(tmp_path / "data")
        for number in (1, 2):
            store.increment("n")
            assert (is_hit(store, b"n"), store.typed(int).get("n"), is_hit(store, b"n")) == (False, number, True)


@pytest.mark.long
@pytest.mark.parametrize(
    "settings", [{"audit_log": "audit"}, {"authorization": "policy", "policy_file": "policy.toml"}]
)
def test_nothing_is_cached_if_a_plugin_must_see_the_reads(tmp_path, monkeypatch, settings):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "policy.toml").write_text('[roles.app]\nembedded = true\nallow = [{prefix = "a", access = "read"}]')
    with open_store_blocking("data", **settings):
        assert not offers_counters(tmp_path / "data")


@pytest.mark.long
def test_nothing_is_cached_over_postgresql(tmp_path):
    with (
        one_postgres() as server,
        open_store_blocking(tmp_path, order="postgresql", order_option={"dsn": server.dsn()}),
    ):
        assert not offers_counters(tmp_path)

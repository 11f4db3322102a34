"""A member that was started alone, and an --initial-cluster that names others."""

from dataclasses import replace
from functools import partial

import pytest
import trio

import trimaran
from tests.kernel.runtime.limited import run
from tests.servers import free_port
from tests.system.durability.nodes import QUIET, everything, put, settings
from trimaran.hooks.storage import LogContents
from trimaran.raft import Entry, EntryKind, HardState
from trimaran.recipes import save_snapshot_blocking
from trimaran.runtime.base.config import AUTO, EXISTING, NEW, ConfigError
from trimaran.runtime.cluster import lone_member
from trimaran.state.machine import Machine
from trimaran.state.membership import MemberInfo, cluster_id
from trimaran_memory.state import MemoryState
from trimaran_server.lifecycle import open_node
from trimaran_tools.restore import run_restore


def member(folder, name):
    urls = [f"http://127.0.0.1:{free_port()}"]
    return settings(
        folder / name, name=name, listen_peer_urls=urls, initial_advertise_peer_urls=urls, initial_cluster_state=AUTO
    )


async def found(config):
    await start(replace(config, initial_cluster_state=NEW))


def listing(*configs):
    return ",".join(f"{each.name}={each.initial_advertise_peer_urls[0]}" for each in configs)


async def start(config):
    async with open_node(config, log=QUIET) as node:
        return await everything(node)


@pytest.fixture
def a(tmp_path):
    return member(tmp_path, "a")


@pytest.fixture
def b(tmp_path):
    return member(tmp_path, "b")


@pytest.mark.parametrize("state", [NEW, EXISTING])
@pytest.mark.parametrize("is_listed", [True, False])
def test_list_of_others_is_refused_and_the_printed_one_keeps_the_data(a, b, state, is_listed):
    async def main():
        async with open_node(replace(a, initial_cluster_state=NEW), log=QUIET) as node:
            assert await put(node, b"k")
        before = {path: path.read_bytes() for path in a.data_dir.rglob("*") if path.is_file()}
        listed = listing(a, b) if is_listed else listing(b)
        with pytest.raises(ConfigError, match=f"names b, .* --initial-cluster {listing(a)},"):
            await start(replace(a, initial_cluster=listed, initial_cluster_state=state))
        assert {path: path.read_bytes() for path in a.data_dir.rglob("*") if path.is_file()} == before
        assert await start(replace(a, initial_cluster=listing(a), initial_cluster_state=state)) == {b"k": b"v"}

    run(main)


def test_renamed_member_may_be_listed_under_its_former_name(a):
    async def main():
        await found(a)
        await start(replace(a, name="renamed", initial_cluster=listing(a), initial_cluster_state=NEW))

    run(main)


@pytest.fixture
def snapshot(tmp_path):
    with trimaran.open_node_blocking(storage="memory") as source:
        save_snapshot_blocking(source, tmp_path / "snapshot.db")
    return tmp_path / "snapshot.db"


def test_member_that_was_restored_alone_starts_and_restarts_before_the_others_join(snapshot, a, b):
    run_restore(snapshot, a)
    for _ in range(2):
        trio.run(start, replace(a, initial_cluster=listing(a, b), initial_cluster_state=NEW))


@pytest.mark.parametrize("state", [NEW, AUTO])
def test_member_that_was_restored_alone_is_refused_beside_another_and_the_remedy_works(
    snapshot, a, b, state, monkeypatch
):
    monkeypatch.setattr(lone_member, "_ASK_S", 60.0)
    listed = [replace(each, initial_cluster=listing(a, b), initial_cluster_state=state) for each in (a, b)]

    async def refused():
        async with open_node(b, log=QUIET):
            with pytest.raises(ConfigError, match="names b, and another store runs there alone"):
                await start(listed[0])

    async def start_both():
        async with trio.open_nursery() as nursery:
            for config in listed:
                nursery.start_soon(start_with_peer, config)

    async def start_with_peer(config):
        async with open_node(config, log=QUIET) as node:
            assert len(node.member.machine.members) == 2

    run_restore(snapshot, a)
    run_restore(snapshot, b)
    run(refused)
    for config in listed:
        config.data_dir.rename(config.data_dir.with_suffix(".old"))
        run_restore(snapshot, config)
    run(start_both)


def test_members_that_were_restored_alone_and_start_together_notice_each_other(snapshot, a, b, monkeypatch):
    monkeypatch.setattr(lone_member, "_ASK_S", 60.0)

    async def refused(config, scope):
        with pytest.raises(ConfigError, match="was restored without that list"):
            await start(replace(config, initial_cluster=listing(a, b), initial_cluster_state=NEW))
        scope.cancel()

    async def main():
        async with trio.open_nursery() as nursery:
            for config in (a, b):
                nursery.start_soon(refused, config, nursery.cancel_scope)

    run_restore(snapshot, a)
    run_restore(snapshot, b)
    run(main)


def test_member_that_was_restored_alone_and_has_served_restarts_beside_another_store(snapshot, a, b):
    async def main():
        await start(a)
        async with open_node(replace(b, initial_cluster_state=NEW), log=QUIET):
            await start(replace(a, initial_cluster=listing(a, b)))

    run_restore(snapshot, a)
    run(main)


def test_member_that_was_restored_alone_starts_while_its_old_cluster_dials_it(tmp_path, snapshot, a, b):
    c = member(tmp_path, "c")
    listed = partial(replace, initial_cluster=listing(a, b, c), initial_cluster_state=NEW)

    async def serve_until_cancelled():
        async with open_node(listed(c), log=QUIET):
            await trio.sleep_forever()

    async def main():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(serve_until_cancelled)
            async with open_node(listed(b), log=QUIET):
                await start(listed(a))
            nursery.cancel_scope.cancel()

    run_restore(snapshot, a)
    run(main)


def test_member_add_that_is_only_in_the_log_counts():
    machine = Machine(MemoryState())
    list(machine.load_slices())
    machine.bootstrap([MemberInfo(1, "a", ("http://a:2380",))], cluster_id([1]))
    empty = LogContents(HardState(), 0, 0, [])
    assert lone_member._was_always_alone(empty, machine)
    assert not lone_member._was_always_alone(empty._replace(entries=[Entry(1, 1, EntryKind.CONFIG, b"")]), machine)


def test_with_automatic_join_it_starts_so_that_empty_members_can_join(a, b):
    async def main():
        await found(a)
        async with (
            open_node(replace(a, initial_cluster=listing(a, b)), log=QUIET) as first,
            open_node(replace(b, initial_cluster=listing(a, b)), log=QUIET) as second,
        ):
            assert second.member.cluster_id == first.member.cluster_id

    run(main)


def test_with_automatic_join_it_is_refused_beside_another_store(a, b, monkeypatch):
    monkeypatch.setattr(lone_member, "_ASK_S", 60.0)

    async def main():
        await found(a)
        await found(b)
        async with open_node(b, log=QUIET):
            with pytest.raises(ConfigError, match="names b, and another store runs there"):
                await start(replace(a, initial_cluster=listing(a, b)))

    run(main)


def test_with_automatic_join_members_that_start_together_notice_each_other(a, b, monkeypatch):
    monkeypatch.setattr(lone_member, "_ASK_S", 60.0)  # so neither serves, and only their dials can show them

    async def refused(config, scope):
        with pytest.raises(ConfigError, match="another store runs there"):
            await start(replace(config, initial_cluster=listing(a, b)))
        scope.cancel()

    async def main():
        await found(a)
        await found(b)
        async with trio.open_nursery() as nursery:
            for config in (a, b):
                nursery.start_soon(refused, config, nursery.cancel_scope)

    run(main)

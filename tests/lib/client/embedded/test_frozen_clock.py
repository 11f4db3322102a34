"""A program's tests may freeze the time with freezegun, as docs/testing.md describes."""

from textwrap import dedent

import pytest

from tests.lib.client.embedded.programs import run

pytestmark = pytest.mark.long


@pytest.mark.parametrize("opened", ["before", "during"])
def test_timers_of_a_node_and_a_client_run_during_and_after_a_freeze(tmp_path, opened):
    program = """
        import sys, freezegun, trimaran

        def check():
            with client.watch("k", puts=False) as watch:
                try:
                    watch.next(timeout_s=0.01)
                except TimeoutError:
                    client.put("k", b"", ttl_s=1)
                print(watch.next().kind.name)

        freeze = freezegun.freeze_time("2024-01-01")
        if sys.argv[1] == "during":
            freeze.start()
        with trimaran.open_node_blocking(data_dir="data", listen_client_urls="unix://node.sock") as node:
            with trimaran.connect_blocking("unix://node.sock") as client, client.lock("jobs") as lock:
                if sys.argv[1] == "before":
                    freeze.start()
                check()
                freeze.stop()
                check()
                print(node.txn(compare=[lock.held]).succeeded)
    """
    assert run(program, tmp_path, opened) == ["DELETE", "DELETE", "True"]


@pytest.mark.parametrize(
    ("library", "opener", "opened", "option"),
    [
        ("trio", "open_node", "before", ""),
        ("trio", "open_node", "during", ""),
        ("trio", "open_node", "before", "auto_tick_seconds=60"),
        ("trio", "open_node", "during", "ignore=['trio']"),
        ("asyncio", "open_node_asyncio", "before", ""),
        ("asyncio", "open_node_asyncio", "during", "real_asyncio=True"),
    ],
)
def test_timers_in_the_programs_own_loop_run_during_and_after_a_freeze(tmp_path, library, opener, opened, option):
    program = f"""
        import anyio, freezegun, sys, trimaran, trimaran_testing

        async def check(client):
            async with client.watch("k", puts=False) as watch:
                await client.put("k", b"", ttl_s=3)
                print((await anext(watch)).kind.name)

        async def main():
            freeze = freezegun.freeze_time("2024-01-01", {option})
            if sys.argv[1] == "during":
                freeze.start()
            async with (
                # It rightly warns that the date jumps, because `ignore` gives the real one to some callers.
                trimaran.{opener}(storage="memory", log_level="error", listen_client_urls="unix://node.sock") as node,
                trimaran.connect("unix://node.sock") as client,
                client.lock("jobs", ttl_s=5) as lock,
            ):
                if sys.argv[1] == "before":
                    freeze.start()
                await check(client)
                freeze.stop()
                await check(client)
                print((await node.txn(compare=[lock.held])).succeeded)

        with trimaran_testing.keep_timers_running():
            anyio.run(main, backend="{library}")
    """
    assert run(program, tmp_path, opened) == ["DELETE", "DELETE", "True"]


@pytest.mark.parametrize("library", ["trio", "asyncio"])
def test_advancing_a_frozen_clock_still_fires_the_programs_timers(tmp_path, library):
    program = f"""
        import anyio, freezegun, trimaran, trimaran_testing

        async def main():
            async with trimaran.open_store("data") as store:
                with anyio.fail_after(86400):  # another freeze is not a step
                    for date, tick in (("2024-01-01", False), ("2025-01-01", False), ("2026-01-01", True)):
                        with freezegun.freeze_time(date, tick=tick) as frozen, anyio.move_on_after(3600):
                            frozen.tick(3601)
                            await anyio.sleep_forever()
                    print(await store.increment("n"))

        with trimaran_testing.keep_timers_running():
            anyio.run(main, backend="{library}")
    """
    assert run(program, tmp_path) == ["1"]


@pytest.mark.parametrize(("library", "opener"), [("trio", "open_node"), ("asyncio", "open_node_asyncio")])
def test_installed_freezegun_leaves_the_programs_clock_alone(tmp_path, library, opener):
    program = f"""
        import anyio, asyncio, freezegun, trimaran, trimaran_testing, trio

        def clock():
            return trio.lowlevel.current_clock() if {library == "trio"} else asyncio.get_running_loop().time

        async def main():
            before = clock()
            async with (
                trimaran.{opener}(storage="memory", listen_client_urls="unix://node.sock"),
                trimaran.connect("unix://node.sock"),
                trimaran.open_store("data"),
            ):
                print(clock() == before)

        anyio.run(main, backend="{library}")
        with trimaran_testing.keep_timers_running():
            anyio.run(main, backend="{library}")
        anyio.run(main, backend="{library}")
    """
    assert run(program, tmp_path) == ["True", "False", "True"]


@pytest.mark.parametrize(
    ("fixture", "opening"),
    [
        ("trimaran_store_dir", "open_store(trimaran_store_dir)"),
        ("trimaran_settings", "open_node_asyncio(**trimaran_settings)"),
        ("trimaran_endpoint", "connect(trimaran_endpoint)"),
        ("trimaran_cluster", "connect(trimaran_cluster.endpoints)"),
    ],
)
def test_fixture_keeps_the_timers_running(tmp_path, fixture, opening):
    test = f"""
        import asyncio, freezegun, pytest, trimaran.recipes

        def test_timeout({fixture}):
            async def main():
                async with trimaran.{opening} as client:
                    with freezegun.freeze_time("2024-01-01"), pytest.raises(trimaran.recipes.QueueEmpty):
                        async with client.work_queue("empty").take(timeout_s=0.05):
                            pass

            asyncio.run(main())
    """
    (tmp_path / "test_frozen.py").write_text(dedent(test))
    program = 'import pytest; print(int(pytest.main(["-p", "trimaran_testing.fixtures", "-p", "no:django"])))'
    assert run(program, tmp_path)[-1] == "0"

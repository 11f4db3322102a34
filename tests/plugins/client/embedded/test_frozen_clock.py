"""A program's tests may freeze the time with freezegun, as docs/embedding.md describes."""

import pytest

from tests.plugins.client.embedded.programs import run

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
    ("start", "opener", "option"),
    [
        ("trio.run(main)", "open_node", "ignore=['trio']"),
        ("asyncio.run(main())", "open_node_asyncio", "real_asyncio=True"),
    ],
)
def test_programs_own_loop_can_be_exempted_from_a_freeze(tmp_path, start, opener, option):
    program = f"""
        import asyncio, freezegun, trimaran, trio

        async def main():
            async with trimaran.{opener}(storage="memory") as node, node.watch("k", puts=False) as watch:
                with freezegun.freeze_time("2024-01-01", {option}):
                    await node.put("k", b"", ttl_s=1)
                    print((await anext(watch)).kind.name)

        {start}
    """
    assert run(program, tmp_path) == ["DELETE"]

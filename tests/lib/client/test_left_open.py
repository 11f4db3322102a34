"""Clients used without a block, as in a notebook: closed explicitly, by garbage collection or at exit."""

from __future__ import annotations

import asyncio
import gc
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import anyio
import pytest
import trio

import trimaran
from trimaran import errors
from trimaran_client import ClientClosed

#: No server listens there; these tests need none.
NOWHERE = "http://127.0.0.1:9"


def run_trio(main: Any) -> None:
    trio.run(opened, main)


def drop(clients: list[Any]) -> None:
    clients.clear()
    gc.collect()


async def opened(opening: Any) -> Any:
    return await opening


def test_blocking_node_works_without_with_and_is_closed_explicitly(tmp_path: Path) -> None:
    node = trimaran.open_node_blocking(data_dir=tmp_path / "data", storage="memory")
    node.put("k", b"v")
    assert node.get("k").value == b"v"  # type: ignore[union-attr]
    node.close()
    node.close()
    with pytest.raises(ClientClosed):
        node.get("k")


@pytest.mark.posix
def test_writes_survive_a_program_that_exits_without_closing(tmp_path: Path) -> None:
    code = (
        f"import trimaran; node = trimaran.open_node_blocking(data_dir={str(tmp_path / 'data')!r}); node.put('k', b'v')"
    )
    done = subprocess.run([sys.executable, "-W", "always", "-c", code], capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stderr
    assert "ResourceWarning: a trimaran client was not closed" in done.stderr
    with trimaran.open_node_blocking(data_dir=tmp_path / "data") as node:
        assert node.get("k").value == b"v"  # type: ignore[union-attr]


def test_unreferenced_client_is_closed_unless_a_derived_client_is_in_use(tmp_path: Path) -> None:
    inside = [trimaran.open_node_blocking(data_dir=tmp_path / "data", storage="memory").namespace("app/")]
    gc.collect()
    inside[0].put("k", b"v")
    with pytest.warns(ResourceWarning, match="was not closed"):
        drop(inside)


@pytest.mark.parametrize("run", [asyncio.run, run_trio], ids=["asyncio", "trio"])
def test_awaited_client_is_open_until_it_is_closed(run: Callable[[Any], Any]) -> None:
    async def main() -> None:
        client = await trimaran.connect(NOWHERE, dial_timeout_s=0.01)
        with pytest.raises(errors.NotSent):
            await client.get("k")
        await client.aclose()
        with anyio.fail_after(10), pytest.raises(errors.ApiError):
            await client.get("k")
        with pytest.raises(RuntimeError, match="closes with its `async with` block"):
            await client.namespace("app/").aclose()

    run(main())


def test_awaited_node_serves_the_next_cell_of_a_notebook(tmp_path: Path) -> None:
    """Each cell is a new task in the same running loop."""
    with asyncio.Runner() as notebook:
        node = notebook.run(opened(trimaran.open_node_asyncio(data_dir=tmp_path / "data", storage="memory")))
        notebook.run(node.put("k", b"v"))
        assert notebook.run(node.get("k")).value == b"v"
        notebook.run(node.aclose())


def test_awaited_client_that_cannot_open_raises_the_cause() -> None:
    async def main() -> None:
        with pytest.raises(errors.ApiError):
            await trimaran.connect(NOWHERE, dial_timeout_s=0.01, reject_old_cluster=True)

    asyncio.run(main())


def test_unopened_client_error_shows_the_correct_usage() -> None:
    with pytest.raises(AttributeError, match="has no attribute 'put'; use `async with"):
        trimaran.connect(NOWHERE).put("k", b"v")  # type: ignore[misc]
    with pytest.raises(TypeError, match="_blocking"), trimaran.connect(NOWHERE):
        pass


def test_unentered_lock_error_shows_the_correct_usage() -> None:
    async def main() -> None:
        async with trimaran.connect(NOWHERE) as client:
            with pytest.raises(AttributeError, match="has no attribute 'acquire': use `async with"):
                client.lock("jobs").acquire()

    asyncio.run(main())
    with trimaran.connect_blocking(NOWHERE) as client, pytest.raises(AttributeError, match="'acquire': use `with"):
        client.lock("jobs").acquire()

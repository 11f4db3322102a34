"""The fixture for a shared store."""

import asyncio
import subprocess
import sys

import pytest

import trimaran
from trimaran_testing.fixtures import trimaran_store, trimaran_store_dir  # noqa: F401

pytestmark = pytest.mark.long


@pytest.fixture
def directory(trimaran_store_dir):  # noqa: F811
    yield trimaran_store_dir
    with trimaran.open_node_blocking(data_dir=trimaran_store_dir) as node:  # fails while a host runs
        assert node.get("n").value == b"3"


def test_store_is_shared_with_processes_and_async_code_and_leaves_no_host(directory, trimaran_store):  # noqa: F811
    async def increment():
        async with trimaran.open_store(directory) as store:
            return await store.increment("n")

    assert trimaran_store.increment("n") == 1
    script = "import sys, trimaran; trimaran.open_store_blocking(sys.argv[1]).increment('n')"
    subprocess.run([sys.executable, "-c", script, directory], check=True)
    assert asyncio.run(increment()) == 3

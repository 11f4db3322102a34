"""The default size of the value cache follows the memory that the process may use."""

from unittest.mock import Mock

import pytest
import trio

from trimaran.hooks.log import QuietLog
from trimaran.mvcc.values import UNLIMITED
from trimaran.runtime.base.config import NodeConfig
from trimaran.runtime.base.memory import ASSUMED_BYTES, memory_bytes
from trimaran_server.lifecycle import open_node

MIB = 1024 * 1024
CASES = {
    "a container": ("0::/\n", {"memory.max": f"{300 * MIB}\n", "memory.high": "max\n"}),
    "a service in a limited slice": (
        "0::/a.slice/b:c.service\n",
        {"a.slice/b:c.service/memory.max": "max\n", "a.slice/memory.high": f"{300 * MIB}\n"},
    ),
    "version 1, mounted at the group": (
        "5:cpu,cpuacct:/x\n4:memory:/docker/abc\n",
        {"memory/memory.limit_in_bytes": f"{300 * MIB}\n"},
    ),
    "version 1, below a limited group that is not visible": (
        "4:memory:/task/container\n",
        {
            "memory/memory.limit_in_bytes": "9223372036854771712\n",
            "memory/memory.stat": f"rss 5\nhierarchical_memory_limit {300 * MIB}\nhierarchical_memsw_limit 7\n",
        },
    ),
}


def write(root, groups, files):
    for name, text in {"proc/self/cgroup": groups, **{f"sys/fs/cgroup/{k}": v for k, v in files.items()}}.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


@pytest.mark.parametrize("case", CASES)
def test_lowest_limit_counts(tmp_path, case):
    write(tmp_path, *CASES[case])
    assert memory_bytes(tmp_path) == 300 * MIB


def test_without_a_limit_the_machine_counts(tmp_path):
    physical = memory_bytes(tmp_path)
    write(tmp_path, "4:memory:/\n", {"memory/memory.limit_in_bytes": "9223372036854771712\n"})
    assert memory_bytes(tmp_path) == physical > 300 * MIB


@pytest.mark.parametrize("outcome", [ValueError, OSError, lambda name: -1])
def test_memory_is_found_or_assumed_without_sysconf(tmp_path, monkeypatch, outcome):
    with monkeypatch.context() as patch:
        patch.setattr("os.sysconf", Mock(side_effect=outcome))
        assert memory_bytes(tmp_path) == ASSUMED_BYTES
        write(tmp_path, *CASES["a container"])
        assert memory_bytes(tmp_path) == 300 * MIB
        (tmp_path / "proc/meminfo").write_text("MemTotal:       204800 kB\nMemFree: 1 kB\n")
        assert memory_bytes(tmp_path) == 200 * MIB


def test_node_takes_its_limits_from_the_memory(tmp_path):
    async def limits(name, **settings):
        async with open_node(
            NodeConfig(data_dir=tmp_path / name, listen_client_urls=(), **settings), log=QuietLog()
        ) as node:
            return node.member.store.values.limit_bytes, node.member.value_reads.response_bytes_max

    async def main():
        assert await limits("default") == (memory_bytes() // 4, memory_bytes() // 2)
        assert (await limits("given", value_cache_bytes=MIB))[0] == MIB
        assert (await limits("negative", value_cache_bytes=-1))[0] == UNLIMITED
        assert (await limits("memory", storage="memory"))[0] == UNLIMITED

    trio.run(main)

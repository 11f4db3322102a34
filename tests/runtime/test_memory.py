"""The default size of the value cache follows the memory that the process may use."""

import pytest

from trimaran.runtime.memory import memory_bytes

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

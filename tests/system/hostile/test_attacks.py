"""Attacks on a real member: each ends as it should, a normal client is served meanwhile, and memory stays small.

The process must survive. Afterwards it may have grown by 64 MiB at most, and during the attack by 128 MiB.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import grpc
import pytest

import tests.system.hostile.attacks_http  # noqa: F401 - they register themselves
from tests.servers import Server, running, trimaran
from tests.system.hostile.attacks import ATTACKS
from tests.system.hostile.witness import memory_mib, witness
from trimaran.api.messages import PutRequest

GROWTH_MIB_MAX = 64.0
PEAK_GROWTH_MIB_MAX = 128.0
#: Timeouts short enough for a test; all other settings have their defaults.
CONFIG = "[plugins.frontend.etcd]\nhandshake_timeout = 1.0\nlinger = 0.5\n"


@dataclass
class Target:
    server: Server
    pid: int
    baseline_mib: float


@pytest.fixture(scope="module")
def target(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Target]:
    directory: Path = tmp_path_factory.mktemp("hostile")
    config = directory / "config.toml"
    config.write_text(CONFIG)
    member = trimaran(directory / "member", "--storage", "memory", "--config-file", str(config), may_fork=False)
    with running(member) as server:
        with grpc.insecure_channel(server.address) as channel:
            put = channel.unary_unary("/etcdserverpb.KV/Put")
            for number in range(2000):
                put(PutRequest(key=b"large/%04d" % number, value=b"v" * 1000).SerializeToString(), timeout=10)
        with witness(server) as seen:
            seen.rounds(200)
        assert server.process is not None
        pid = server.process.pid
        yield Target(server, pid, memory_mib(pid))


@pytest.mark.long
@pytest.mark.parametrize("name", ATTACKS)
def test_an_attack_ends_as_expected_while_other_clients_are_served(target: Target, name: str) -> None:
    with witness(target.server) as normal:
        under_way = ATTACKS[name](target.server)
        next(under_way)
        normal.rounds(2)
        with pytest.raises(StopIteration):
            next(under_way)


@pytest.mark.long
def test_the_member_survives_within_its_memory_limit(target: Target) -> None:
    process = target.server.process
    assert process is not None
    assert process.poll() is None
    assert process.pid == target.pid
    assert memory_mib(target.pid) - target.baseline_mib <= GROWTH_MIB_MAX
    assert memory_mib(target.pid, "VmHWM") - target.baseline_mib <= PEAK_GROWTH_MIB_MAX
    assert "call_handler_failed" not in target.server.log_path.read_text()
    assert "connection_failed" not in target.server.log_path.read_text()

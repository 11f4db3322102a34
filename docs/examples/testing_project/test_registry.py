from __future__ import annotations

import trio
from registry import Registry, is_healthy

import trimaran
from trimaran.client import BlockingClient, NodeSettings
from trimaran_testing.fixtures import TrimaranServer


def test_a_service_is_found_once_registered(trimaran_node: BlockingClient) -> None:
    registry = Registry(trimaran_node)
    assert registry.lookup("web") is None
    registry.register("web", "10.0.0.7:80")
    assert registry.lookup("web") == "10.0.0.7:80"


def test_a_service_goes_with_its_lease(trimaran_node: BlockingClient) -> None:
    registry = Registry(trimaran_node)
    with trimaran_node.lease(60) as lease:
        registry.register("web", "10.0.0.7:80", lease=lease.id)
        assert registry.names() == ["web"]
    assert registry.names() == []


def test_server_responds_over_the_network(trimaran_endpoint: str) -> None:
    assert is_healthy(trimaran_endpoint)


def test_one_test_leaves_something_behind(trimaran_clean: TrimaranServer) -> None:
    assert trimaran_clean.client.get("left") is None
    trimaran_clean.client.put("left", b"behind", lease=trimaran_clean.client.lease_grant(60).id)


def test_and_the_next_finds_the_server_clean(trimaran_clean: TrimaranServer) -> None:
    assert trimaran_clean.client.get("left") is None
    assert trimaran_clean.client.leases() == ()


def test_a_trio_program_opens_a_node_of_its_own(trimaran_settings: NodeSettings) -> None:
    async def main() -> None:
        async with trimaran.open_node(**trimaran_settings) as node:
            assert (await node.put("k", b"v")).revision == 2

    trio.run(main)

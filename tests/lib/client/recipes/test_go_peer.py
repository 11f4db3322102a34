"""etcd's Go client and this one on the same keys, on both servers: leasing, naming, mirrors and namespaces."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import anyio
import pytest
from anyio.abc import Process
from anyio.streams.buffered import BufferedByteReceiveStream

from tests.lib.client.ends import SOON_S, End
from tests.servers import go_program
from trimaran_client import Put, Txn
from trimaran_client.recipes.leasing_kv import leasing
from trimaran_client.recipes.mirror import Mirror
from trimaran_client.recipes.naming import Endpoint, EndpointManager

# The first test may download and compile etcd's Go client.
pytestmark = [pytest.mark.long, pytest.mark.anyio, pytest.mark.timeout(900)]
SOURCE = Path(__file__).parent / "go_peer"


@pytest.fixture(scope="module")
def program(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return go_program(SOURCE, tmp_path_factory.mktemp("go") / "peer")


@pytest.fixture(params=["trimaran", "etcd"])
def served(request: pytest.FixtureRequest, tmp_path: Path) -> End:
    """A server that another process can reach."""
    kind = str(request.param)
    return End(kind, request.getfixturevalue(f"{kind}_url"), tmp_path, f"{request.node.originalname}-{tmp_path.name}")


class Peer:
    def __init__(self, process: Process) -> None:
        assert process.stdin is not None
        assert process.stdout is not None
        self._stdin = process.stdin
        self._stdout = BufferedByteReceiveStream(process.stdout)

    async def do(self, command: str, key: str, value: str = "") -> dict[str, str]:
        """Run the command in the Go program. Returns the values that it found, by key."""
        line = json.dumps({"do": command, "key": key, "value": value})
        with anyio.fail_after(SOON_S):
            await self._stdin.send(line.encode() + b"\n")
            response: dict[str, Any] = json.loads(await self._stdout.receive_until(b"\n", 1 << 20))
        assert not response["error"], response["error"]
        return dict(zip(response["keys"] or [], response["values"] or [], strict=True))

    async def leave(self) -> None:
        await self._stdin.aclose()


@asynccontextmanager
async def go(program: Path, end: End) -> AsyncIterator[Peer]:
    url = end.url.removeprefix("http://")
    async with await anyio.open_process([str(program), url, end.key("leasing/")], stderr=None) as process:
        peer = Peer(process)
        try:
            yield peer
        finally:
            with anyio.CancelScope(shield=True), anyio.move_on_after(SOON_S):
                await peer.leave()
                await process.wait()


@pytest.mark.parametrize("write", ["put", "delete", "delete_prefix", "txn"])
async def test_python_and_go_leasing_clients_release_keys_to_each_other(served: End, program: Path, write: str) -> None:
    async with (
        served.connect() as client,
        leasing(client, served.key("leasing/")) as cached,
        go(program, served) as peer,
    ):
        key = served.key("k")
        for n in range(4):
            with anyio.fail_after(SOON_S):
                await cached.put(key, b"ours%d" % n)
                mine = await cached.get(key)
                assert mine is not None
                # Both clients read the key, so either may own it; then each writes a key that the other may own.
                assert await peer.do("get", key) == {key: f"ours{n}"}
                await peer.do(write, key, f"theirs{n}")
                kv = await cached.get(key)
                wanted = None if write.startswith("delete") else b"theirs%d" % n
                assert (None if kv is None else kv.value) == wanted
                await peer.do("get", key)
                if n % 2:
                    await cached.delete_prefix(key)
                else:
                    await cached.txn(success=[Put(key, b"again"), Txn(success=(Put(key + "/2", b"again"),))])
                assert await peer.do("get", key) == ({} if n % 2 else {key: "again"})


async def test_write_waits_for_an_owner_in_the_other_language(served: End, program: Path) -> None:
    """The lease on the leasing key shows which client owns the key."""
    async with (
        served.connect() as client,
        leasing(client, served.key("leasing/")) as cached,
        go(program, served) as peer,
    ):
        key, leasing_key = served.key("k"), served.key("leasing/") + served.key("k")
        await peer.do("get", key)
        theirs = await client.get(leasing_key)
        assert theirs is not None
        assert theirs.value == b""
        assert theirs.lease not in (0, cached.lease_id)
        with anyio.fail_after(SOON_S):
            await cached.put(key, b"ours")
            assert await client.get(leasing_key) is None
            await cached.get(key)
            assert cached.owns(key)
            ours = await client.get(leasing_key)
            assert ours is not None
            assert ours.lease == cached.lease_id
            await peer.do("put", key, "theirs")
            assert not cached.owns(key)
            kv = await cached.get(key)
        assert kv is not None
        assert kv.value == b"theirs"


async def test_endpoints_are_readable_in_both_languages(served: End, program: Path) -> None:
    async with served.connect() as client, go(program, served) as peer:
        target = served.key("svc")
        manager = EndpointManager(client, target)
        await peer.do("endpoint_add", f"{target}/go", target)
        await manager.add(f"{target}/ours", Endpoint("ours:<2>&", {"weight": 3}))
        assert await manager.list() == {
            f"{target}/go".encode(): Endpoint("go:<1>", {"weight": 2}),
            f"{target}/ours".encode(): Endpoint("ours:<2>&", {"weight": 3}),
        }
        assert await peer.do("endpoint_list", "", target) == {
            f"{target}/go": "go:<1> map[weight:2]",
            f"{target}/ours": "ours:<2>& map[weight:3]",
        }


async def test_mirrors_and_namespaces_match_the_go_client(served: End, program: Path) -> None:
    async with served.connect() as client, go(program, served) as peer:
        inside = client.namespace(served.key("m/"))
        await inside.put("ours", b"from here")
        await peer.do("namespace_put", "theirs", served.key("m/"))
        base = {kv.name: kv.value.decode() async for kv in Mirror(client, served.key("m/")).base()}
        assert base == await peer.do("mirror", served.key("m/"))
        assert {kv.name for kv in await inside.get_prefix("")} == {"ours", "theirs"}

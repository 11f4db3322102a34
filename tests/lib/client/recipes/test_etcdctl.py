"""Locks and elections shared with Go's client, as etcdctl uses it, over both servers."""

from __future__ import annotations

import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from subprocess import PIPE, STDOUT

import anyio
import pytest
from anyio.streams.buffered import BufferedByteReceiveStream

from tests.lib.client.ends import End
from tests.lib.client.recipes.several import SHORTEST_TTL_S, clients, keys, until_keys
from tests.servers import require_tool
from trimaran_client import Client, EventKind

pytestmark = [pytest.mark.long, pytest.mark.anyio, pytest.mark.parametrize("end", ["trimaran", "etcd"], indirect=True)]

#: Part of the command's arguments: the file exists while a process holds the lock.
CRITICAL = "set -C; echo inside > {path} || exit 3; rm {path}"


class Etcdctl:
    """A process that runs `etcdctl`; it is stopped at the end of the block, if not before."""

    def __init__(self, process: anyio.abc.Process) -> None:
        assert process.stdout is not None
        self.process = process
        self._output = BufferedByteReceiveStream(process.stdout)

    async def line(self) -> str:
        return (await self._output.receive_until(b"\n", 10_000)).decode()

    async def stop(self) -> int:
        """Stop it with Ctrl-C, as a user does: it resigns or unlocks, and exits."""
        self.process.send_signal(signal.SIGINT)
        return await self.process.wait()


@asynccontextmanager
async def etcdctl(end: End, *arguments: str) -> AsyncIterator[Etcdctl]:
    command = [require_tool("etcdctl"), "--endpoints", end.url, *arguments]
    async with await anyio.open_process(command, stdout=PIPE, stderr=STDOUT) as process:
        try:
            yield Etcdctl(process)
        finally:
            if process.returncode is None:
                process.kill()


async def test_locks_exclude_etcdctl_in_both_directions(end: End) -> None:
    name = end.key("lock")
    async with clients(end) as [client, other], client.session() as session, other.session() as second:
        lock = session.lock(name)
        await lock.acquire()
        async with etcdctl(end, "lock", name) as program:
            ours, theirs = await until_keys(client, name + "/", 2)
            assert ours.key == lock.key
            await lock.release()
            assert await program.line() == theirs.key.decode()
            assert not await second.lock(name).try_acquire()
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(lock.acquire)
                queue = await until_keys(client, name + "/", 2)
                assert not lock.acquired
                assert await program.stop() == 0
            assert lock.fencing_token == queue[1].create_revision > theirs.create_revision
            assert not lock.lost
            await lock.release()
        assert await keys(client, name + "/") == []


async def test_contending_clients_and_etcdctl_hold_the_lock_one_at_a_time(end: End, tmp_path: Path) -> None:
    name, path = end.key("lock"), anyio.Path(tmp_path / "inside")

    async def ours(client: Client) -> None:
        for _ in range(4):
            async with client.lock(name):
                await path.touch(exist_ok=False)
                await client.get(name)
                await path.unlink()

    async def theirs() -> None:
        for _ in range(3):
            async with etcdctl(end, "lock", name, "--", "sh", "-c", CRITICAL.format(path=path)) as program:
                assert await program.process.wait() == 0, "two holders"

    async with clients(end) as some:
        async with anyio.create_task_group() as tasks:
            for client in some:
                tasks.start_soon(ours, client)
                tasks.start_soon(theirs)
        assert await keys(some[0], name + "/") == []


async def test_lock_of_a_killed_process_is_acquired_once_its_lease_expires(end: End) -> None:
    name = end.key("lock")
    async with clients(end, 1) as [client], etcdctl(end, "lock", f"--ttl={SHORTEST_TTL_S}", name) as program:
        key = (await program.line()).encode()
        program.process.kill()
        await program.process.wait()
        async with client.watch(key) as watch, client.lock(name):
            assert (await anext(watch)).kind is EventKind.DELETE
            assert await client.get(key) is None


async def test_client_and_etcdctl_observe_each_other_as_leader(end: End) -> None:
    name = end.key("e")
    async with clients(end) as [client, other]:
        observed = other.election(name).observe()
        async with etcdctl(end, "elect", name, "theirs") as program:
            key = await program.line()
            leader = await anext(observed)
            assert (leader.key.decode(), leader.value) == (key, b"theirs")

            async def stop_it() -> None:
                await until_keys(other, name + "/", 2)
                assert (await other.election(name).leader()) == leader
                assert await program.stop() == 0

            async with anyio.create_task_group() as tasks:
                tasks.start_soon(stop_it)
                async with client.election(name).campaign(b"ours") as leadership:
                    assert (await anext(observed)).value == b"ours"
                    async with etcdctl(end, "elect", "--listen", name) as listener:
                        assert [await listener.line(), await listener.line()] == [leadership.key.decode(), "ours"]
                        await leadership.proclaim(b"ours again")
                        assert [await listener.line(), await listener.line()] == [leadership.key.decode(), "ours again"]
        assert await keys(client, name + "/") == []

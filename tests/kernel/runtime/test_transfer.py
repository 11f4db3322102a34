"""A snapshot arrives complete or not at all; a crash during its install leaves the old or the new state."""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
import trio

from tests.system.durability.nodes import QUIET, put, settings
from trimaran.hooks.loader import Plugins
from trimaran.hooks.storage import LogContents
from trimaran.hooks.transport import Link, LinkError
from trimaran.member.base.steps import Steps, run
from trimaran.raft import ConfState, Entry, EntryKind, HardState, Message, MessageKind, SnapshotMeta
from trimaran.runtime.base.worker import Worker
from trimaran.runtime.cluster import transfer
from trimaran.runtime.storage.install import install, settle
from trimaran.runtime.storage.spool import Spool
from trimaran.runtime.storage.stores import Stores, open_stores
from trimaran.state.dump import dump
from trimaran.state.machine import Machine
from trimaran_server.lifecycle import open_node
from trimaran_testing.local import LocalNet

META = SnapshotMeta(9, 3, ConfState(voters=(1, 2)))
MESSAGE = Message(MessageKind.SNAPSHOT, to=2, sender=1, term=3, snapshot=META)


class Spooled:
    """A snapshot of the given size, with the interface of SpooledSnapshot."""

    def __init__(self, size: int) -> None:
        self.content = os.urandom(size)
        self.size = size
        self._at = 0

    def read_blocking(self, size: int) -> bytes:
        part = self.content[self._at : self._at + size]
        self._at += len(part)
        return part


async def linked(body: Callable[[Link, Link], Awaitable[None]]) -> None:
    net = LocalNet()
    channel = net.listen("there")
    here = await net.connect("here", "local://there:1", b"")
    await body(here, await channel.receive())


@pytest.mark.parametrize("size", [0, 1, transfer.PART_BYTES, 20 * transfer.PART_BYTES + 5])
def test_snapshot_arrives_unchanged(size: int, tmp_path: Path) -> None:
    async def body(here: Link, there: Link) -> None:
        spooled, worker = Spooled(size), Worker("test")
        got: list[transfer.ReceivedSnapshot] = []

        async def receive() -> None:
            got.append(await transfer.receive_snapshot(there, Message.decode, Spool(tmp_path), worker))
            await transfer.acknowledge(there)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(receive)
            await transfer.send_snapshot(here, MESSAGE, spooled, worker)  # type: ignore[arg-type]
            await here.aclose()
        (received,) = got
        assert (received.meta, received.size_bytes) == (META, size)
        assert received.file.read(size + 1) == spooled.content
        received.close()
        await worker.close()

    trio.run(linked, body)
    assert not list(tmp_path.iterdir()), "the file never had a name"


def altered(messages: list[bytes]) -> list[bytes]:
    messages[1] = messages[1][:-1] + bytes([messages[1][-1] ^ 1])
    return messages


BROKEN: dict[str, tuple[Callable[[list[bytes]], list[bytes]], str]] = {
    "cut off": (lambda messages: messages[:2], "was truncated after"),
    "altered": (altered, "does not match its hash"),
    "a part left out": (lambda messages: [messages[0], *messages[2:]], "does not match its hash"),
    "parts exchanged": (lambda messages: [messages[0], messages[2], messages[1], *messages[3:]], "not match its hash"),
    "never begun": (lambda _messages: [], "no snapshot was announced"),
    "no announcement": (lambda messages: messages[1:], "no snapshot was announced"),
    "another message": (
        lambda messages: [b"H" + Message(MessageKind.HEARTBEAT, to=2, sender=1, term=3).encode(), *messages[1:]],
        "HEARTBEAT .* does not announce a snapshot",
    ),
    "garbage": (lambda _messages: [b"Hgarbage"], "no snapshot was announced"),
}


@pytest.mark.parametrize("case", BROKEN)
def test_incomplete_snapshot_is_refused(case: str, tmp_path: Path) -> None:
    change, told = BROKEN[case]

    async def body(here: Link, there: Link) -> None:
        sent: list[bytes] = []

        class Recorder:
            remote = "recorder"

            async def send(self, messages: list[bytes]) -> None:
                sent.extend(messages)

            async def receive(self) -> list[bytes]:
                return [b"R"]

        worker = Worker("test")
        recorder: Any = Recorder()
        spooled: Any = Spooled(3 * transfer.PART_BYTES)
        await transfer.send_snapshot(recorder, MESSAGE, spooled, worker)
        await here.send(change(sent))
        await here.aclose()
        with pytest.raises(LinkError, match=told):
            await transfer.receive_snapshot(there, Message.decode, Spool(tmp_path), worker)
        await worker.close()

    trio.run(linked, body)
    assert not list(tmp_path.iterdir())


def test_sender_detects_a_receiver_that_does_not_read(tmp_path: Path) -> None:
    async def body(here: Link, there: Link) -> None:
        worker = Worker("test")
        spooled: Any = Spooled(10)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(there.aclose)
            with pytest.raises(LinkError):
                await transfer.send_snapshot(here, MESSAGE, spooled, worker)
        await worker.close()

    trio.run(linked, body)


async def peer_state(folder: Path) -> tuple[SnapshotMeta, bytes]:
    """Another member's data: its position in the log, and its state as a snapshot."""
    async with open_node(settings(folder / "peer", storage="memory", log_storage=""), log=QUIET) as node:
        for n in range(10):
            assert await put(node, b"k%d" % n, b"v")
        node.replica.flush_state()
        meta = node.member.consensus.snapshot_meta()
        snapshot = await node.replica.stores.state_worker.run(node.replica.stores.state.snapshot)
        try:
            return meta, b"".join(dump(snapshot))
        finally:
            snapshot.close()


class AtOnce:
    """Runs every job at once instead of in the loop's next turn."""

    def in_turn(self, job: Callable[[], None]) -> None:
        job()


async def carry_out(steps: Steps) -> None:
    """Run steps to their end; raises their exceptions."""
    finished, error = trio.Event(), None

    def outer() -> Steps:
        nonlocal error
        try:
            yield from steps
        except Exception as raised:
            error = raised
        finished.set()

    run(outer())
    await finished.wait()
    if error is not None:
        raise error


def reopened(folder: Path) -> Stores:
    return open_stores(settings(folder / "own"), Plugins())


def test_a_crash_between_state_and_log_is_completed_at_the_next_start(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The state is new, but the log is still the old one: the start must not think it belongs to another directory."""

    async def main() -> None:
        meta, content = await peer_state(tmp_path)
        stores = reopened(tmp_path)
        stores.log.load()
        entries = [Entry(1, n, EntryKind.NORMAL, b"") for n in range(1, 4)]
        stores.log.append(entries, HardState(1, 7, 2))

        def fail(*_: object) -> None:
            raise OSError("the power went")

        file = (tmp_path / "snapshot").open("w+b")
        file.write(content)
        file.seek(0)
        with monkeypatch.context() as patched, file:
            patched.setattr(type(stores.log), "reset", fail)
            with pytest.raises(OSError, match="the power went"):
                await carry_out(install(stores, meta, HardState(meta.term, 0, meta.index), file, AtOnce()))
        await stores.close()

        stores = reopened(tmp_path)
        machine = Machine(stores.state)
        for _ in machine.load_slices():
            pass
        assert machine.applied_index == meta.index
        settled = settle(stores, stores.log.load(), machine)
        assert settled == LogContents(HardState(meta.term, 7 if meta.term == 1 else 0, meta.index), *meta[:2], [])
        await stores.close()
        stores = reopened(tmp_path)
        assert stores.log.load() == settled
        assert settle(stores, settled, machine) == settled, "there is nothing left to do"
        await stores.close()

    trio.run(main)


def test_a_state_that_is_ahead_for_no_reason_is_left_to_be_refused(tmp_path: Path) -> None:
    async def main() -> None:
        stores = reopened(tmp_path)
        machine = Machine(stores.state)
        for _ in machine.load_slices():
            pass
        machine.applied_index, machine.applied_term = 50, 3
        contents = stores.log.load()
        assert settle(stores, contents, machine) is contents
        await stores.close()

    trio.run(main)

"""Snapshots over every kind of server: the file is complete, durable and private to its owner, or there is none."""

from __future__ import annotations

import asyncio
import hashlib
import os
import stat
import threading
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import anyio
import pytest
import trio
import trio.testing

from tests.lib.client.ends import SOON_S, End
from tests.system.durability.etcd_files import etcdctl_status
from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.client import open_node
from trimaran.disk import fsync
from trimaran.recipes import RestoreError, restore_snapshot, snapshot_status
from trimaran_client import Client
from trimaran_client.calls.backend import CallOptions, ResponseStream
from trimaran_client.recipes import SnapshotIncomplete, SnapshotProgress, save_snapshot
from trimaran_client.recipes import snapshot as recipe
from trimaran_support.key_report import STATUS_PATH, KeyReport

pytestmark = pytest.mark.anyio


class Replayed:
    """A backend whose snapshot has these messages, and then raises `end`."""

    def __init__(self, messages: Sequence[bytes], end: Exception) -> None:
        self._messages = list(messages)
        self._end = end
        self.options: CallOptions | None = None
        self.closed = False

    def using(self, options: CallOptions) -> Replayed:
        self.options = options
        return self

    async def call(self, path: str, request: bytes, *, endpoint: str | None = None) -> bytes:
        assert path == STATUS_PATH
        return KeyReport().encode()

    async def stream(self, path: str, request: bytes, *, endpoint: str | None = None) -> ResponseStream:
        assert (path, endpoint) == ("/etcdserverpb.Maintenance/Snapshot", None)
        return self

    async def receive(self) -> bytes:
        await anyio.lowlevel.checkpoint()
        if self._messages:
            return self._messages.pop(0)
        raise self._end

    async def close(self) -> None:
        self.closed = True


def replayed(blobs: Sequence[bytes], end: Exception | None = None) -> tuple[Client, Replayed]:
    total = sum(map(len, blobs))
    messages = []
    for blob in blobs:
        total -= len(blob)
        messages.append(pb.SnapshotResponse(blob=blob, remaining_bytes=max(0, total - 32)).SerializeToString())
    backend = Replayed(messages, end or anyio.EndOfStream())
    return Client(backend), backend  # type: ignore[arg-type]


def held(folder: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in folder.iterdir()}


STATE = os.urandom(3 << 20)
DIGEST = hashlib.sha256(STATE).digest()
PARTS = [STATE[at : at + 32_768] for at in range(0, len(STATE), 32_768)]


async def filled(client: Client, end: End) -> int:
    """Write some keys with history; returns the revision."""
    for n in range(30):
        await client.put(end.key(f"k{n % 10}"), b"%d" % n)
    async with client.lease(600, revoke=False) as lease:
        await client.put(end.key("held"), b"by the lease", lease=lease.id)
    return (await client.delete(end.key("k3"))).revision


@pytest.mark.posix
async def test_saved_snapshot_contains_earlier_writes(end: End, tmp_path: Path) -> None:
    file, progress = tmp_path / "saved", SnapshotProgress()
    async with end.connect() as client:
        revision = await filled(client, end)
        saved = await save_snapshot(client, file, progress=progress)
    content = file.read_bytes()
    assert hashlib.sha256(content[:-32]).digest() == content[-32:]
    assert (saved.path, saved.bytes_total, saved.sha256) == (file, len(content), content[-32:].hex())
    assert progress == SnapshotProgress(len(content), len(content))
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    status = snapshot_status(file)
    assert status.revision >= revision  # other tests write to the same server
    assert status._asdict() == dict(zip(status._fields, etcdctl_status(file).values(), strict=True))
    assert [name for name in os.listdir(tmp_path) if "part" in name] == []


async def test_saved_snapshot_is_restored_with_its_history(end: End, tmp_path: Path) -> None:
    async with end.connect() as client:
        revision = await filled(client, end)
        expected = [await client.get_prefix(end.key(), revision=revision - past) for past in (0, 5, 12)]
        await save_snapshot(client, tmp_path / "saved")
    settings: dict[str, Any] = {"data_dir": tmp_path / "restored", "initial_cluster_token": "restored"}
    restored = await anyio.to_thread.run_sync(lambda: restore_snapshot(tmp_path / "saved", **settings))
    assert restored.revision >= revision

    async def look() -> None:
        async with open_node(**settings) as node:
            pages = [await node.get_prefix(end.key(), revision=revision - past) for past in (0, 5, 12)]
            assert [page.kvs for page in pages] == [page.kvs for page in expected]
            held = await node.get(end.key("held"))
            assert held is not None
            assert held.lease in await node.leases()
            assert (await node.put(end.key("after"), b"v")).revision == restored.revision + 1

    await anyio.to_thread.run_sync(lambda: anyio.run(look, backend="trio"))


async def test_snapshot_can_be_taken_from_a_given_member(end: End, tmp_path: Path) -> None:
    async with end.connect() as client:
        if end.is_embedded:
            with pytest.raises(ValueError, match="endpoint"):
                await save_snapshot(client, tmp_path / "saved", endpoint="http://127.0.0.1:1")
            assert not (tmp_path / "saved").exists()
        else:
            saved = await save_snapshot(client, tmp_path / "saved", endpoint=client.backend.endpoints[0])
            assert saved.bytes_total == (tmp_path / "saved").stat().st_size


async def test_snapshot_is_written_as_sent_and_replaces_an_older_file(tmp_path: Path) -> None:
    (tmp_path / "saved").write_bytes(b"older")
    client, backend = replayed([*PARTS, DIGEST])
    saved = await save_snapshot(client, str(tmp_path / "saved"))
    assert (tmp_path / "saved").read_bytes() == STATE + DIGEST
    assert saved.sha256 == DIGEST.hex()
    assert backend.options == CallOptions(timeout_s=None), "the client's timeout does not apply"
    assert backend.closed


@pytest.mark.parametrize(
    ("blobs", "end", "expected"),
    [
        ([*PARTS, bytes(32)], None, SnapshotIncomplete),
        ([*PARTS], None, SnapshotIncomplete),
        ([*PARTS[:5], DIGEST], None, SnapshotIncomplete),
        ([*PARTS[:5], DIGEST[:7]], None, SnapshotIncomplete),
        ([], None, SnapshotIncomplete),
        (PARTS[:5], errors.Stopped(), errors.Stopped),
        ([], errors.PermissionDenied(), errors.PermissionDenied),
    ],
    ids=["other hash", "no hash", "a part is missing", "truncated", "nothing", "stopped", "refused"],
)
async def test_incomplete_snapshot_keeps_the_older_file(
    blobs: list[bytes], end: Exception | None, expected: type[Exception], tmp_path: Path
) -> None:
    (tmp_path / "saved").write_bytes(b"older")
    client, backend = replayed(blobs, end)
    with pytest.raises(expected):
        await save_snapshot(client, tmp_path / "saved")
    assert backend.closed
    assert held(tmp_path) == {"saved": b"older"}


@asynccontextmanager
async def waiting_at(receive: int, backend: Replayed) -> AsyncIterator[anyio.Event]:
    """The stream gives `receive` messages, and no more until the event is set."""
    resume, given = anyio.Event(), 0
    original: Callable[[], Any] = backend.receive

    async def wait() -> bytes:
        nonlocal given
        given += 1
        if given > receive:
            await resume.wait()
        response: bytes = await original()
        return response

    backend.receive = wait  # type: ignore[method-assign]
    yield resume


async def test_progress_is_visible_and_cancelling_leaves_no_file(tmp_path: Path) -> None:
    client, backend = replayed([*PARTS, DIGEST])
    progress = SnapshotProgress()
    async with waiting_at(40, backend), anyio.create_task_group() as tasks:

        async def save() -> None:
            await save_snapshot(client, tmp_path / "saved", progress=progress)

        tasks.start_soon(save)
        with anyio.fail_after(SOON_S):
            while progress.bytes_done < 40 * 32_768:
                await anyio.lowlevel.checkpoint()
        assert progress.bytes_total == len(STATE) + 32
        (part,) = os.listdir(tmp_path)
        assert stat.S_IMODE((tmp_path / part).stat().st_mode) == 0o600 or os.name == "nt"
        tasks.cancel_scope.cancel()
    assert os.listdir(tmp_path) == []
    assert backend.closed


@pytest.mark.parametrize("step", ["open", "write", "keep"])
@pytest.mark.parametrize("abandoned", [True, False], ids=["abandoned thread", "installed anyio"])
def test_native_asyncio_cancellation_leaves_no_partial_file(
    step: str, abandoned: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Before 4.17, anyio abandons the thread, which must not bring a discarded file back. Later versions wait."""
    begun, resume, over = threading.Event(), threading.Event(), threading.Event()
    original = getattr(recipe._Part, step)

    def slow(part: Any, *arguments: Any) -> Any:
        begun.set()
        resume.wait(SOON_S)
        try:
            return original(part, *arguments)
        finally:
            over.set()

    monkeypatch.setattr(recipe._Part, step, slow)
    if abandoned:
        monkeypatch.setattr(recipe, "_in_thread", asyncio.to_thread)

    async def main() -> None:
        client, _ = replayed([*PARTS, DIGEST])
        saving = asyncio.ensure_future(save_snapshot(client, tmp_path / "saved"))
        assert await asyncio.to_thread(begun.wait, SOON_S)
        saving.cancel()
        if not abandoned:
            resume.set()
        with pytest.raises(asyncio.CancelledError):
            await saving
        resume.set()
        assert await asyncio.to_thread(over.wait, SOON_S)

    asyncio.run(main())
    if step == "keep" and not abandoned:  # before anyio 4.17, either `keep` or `discard` may come first
        assert held(tmp_path) in ({}, {"saved": b"".join([*PARTS, DIGEST])})
    else:
        assert os.listdir(tmp_path) == []


@pytest.mark.parametrize("failing", ["fsync", "replace"])
async def test_disk_failure_keeps_the_older_file(failing: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: Any) -> None:
        raise OSError(5, "Input/output error")

    (tmp_path / "saved").write_bytes(b"older")
    monkeypatch.setattr(os, failing, fail)
    client, _ = replayed([*PARTS, DIGEST])
    with pytest.raises(OSError, match="Input/output error"):
        await save_snapshot(client, tmp_path / "saved")
    assert held(tmp_path) == {"saved": b"older"}


async def test_missing_directory_is_an_error_before_any_request(tmp_path: Path) -> None:
    client, backend = replayed([*PARTS, DIGEST])
    with pytest.raises(FileNotFoundError):
        await save_snapshot(client, tmp_path / "missing" / "saved")
    assert not backend.closed, "a stream was opened"


@pytest.mark.posix
async def test_file_is_synced_and_renamed_in_a_durable_order(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Write the content, then the name, then the directory: after a crash the old or the complete new file is there."""
    done: list[str] = []
    for module, name in ((os, "fsync"), (os, "replace"), (fsync, "fsync_dir")):
        original = getattr(module, name)

        def noting(*arguments: Any, name: str = name, original: Any = original) -> Any:
            done.append(name)
            return original(*arguments)

        monkeypatch.setattr(module, name, noting)
    client, _ = replayed([*PARTS, DIGEST])
    await save_snapshot(client, tmp_path / "saved")
    assert done == ["fsync", "replace", "fsync_dir", "fsync"]  # fsync_dir makes the last call


async def test_status_and_restore_reject_a_file_that_is_not_a_snapshot(tmp_path: Path) -> None:
    (tmp_path / "wrong").write_bytes(b"hello")
    with pytest.raises(RestoreError, match="not a trimaran or etcd snapshot"):
        snapshot_status(tmp_path / "wrong")
    with pytest.raises(RestoreError, match="SHA-256"):
        await anyio.to_thread.run_sync(lambda: restore_snapshot(tmp_path / "wrong", data_dir=tmp_path / "new"))
    assert not (tmp_path / "new").exists()


def slowly(pauses_s: dict[int, float], write_s: float = 0) -> bytes:
    """Stream a snapshot on a simulated clock. The member pauses before the messages with the given numbers."""
    client, backend = replayed([*PARTS, DIGEST])
    receive, numbers, written = backend.receive, iter(range(len(PARTS) + 2)), bytearray()

    async def paused() -> bytes:
        await trio.sleep(pauses_s.get(next(numbers), 0))
        return await receive()

    async def write(data: bytes) -> None:
        await trio.sleep(write_s)
        written.extend(data)

    backend.receive = paused  # type: ignore[method-assign]
    clock = trio.testing.MockClock(autojump_threshold=0)
    trio.run(recipe.stream_snapshot, client, write, SnapshotProgress(), clock=clock)
    return bytes(written)


def test_slow_preparation_transfer_and_output_are_not_stalls() -> None:
    assert slowly(dict.fromkeys(range(len(PARTS)), 100) | {0: 1500}, write_s=3600) == STATE + DIGEST


@pytest.mark.parametrize(("number", "message"), [(0, "1800 s, after 0 bytes"), (32, "120 s, after 1048576 bytes")])
def test_member_that_stays_connected_but_sends_nothing_is_an_error(number: int, message: str) -> None:
    with pytest.raises(SnapshotIncomplete, match=f"sent nothing for {message}"):
        slowly({number: 86_400})

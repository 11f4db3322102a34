"""A member that has no quorum can always be cancelled while it opens, and leaves nothing behind."""

import asyncio
import signal
import socket
import threading
from contextlib import contextmanager

import anyio
import pytest
import trio

import trimaran
from tests.servers import free_port
from trimaran.disk.datadir import open_data_dir


class Waiting:
    """A logger that notices when the member has begun to wait for the others."""

    def __init__(self):
        self.began = threading.Event()

    def info(self, event, **values):
        if event in ("bootstrapped", "order_not_reached"):
            self.began.set()

    debug = warning = error = info

    async def wait(self):
        while not self.began.is_set():
            await anyio.sleep(0.01)


@pytest.fixture(params=["raft", pytest.param("postgresql", marks=pytest.mark.long)])
def settings(request, tmp_path):
    client, peer, absent = free_port(), free_port(), free_port()
    given = {"data_dir": tmp_path, "log": Waiting(), "listen_client_urls": f"http://127.0.0.1:{client}"}
    if request.param == "raft":
        url = f"http://127.0.0.1:{peer}"
        given |= {"name": "m1", "listen_peer_urls": url, "initial_advertise_peer_urls": url}
        given["initial_cluster"] = f"m1={url},m2=http://127.0.0.1:{absent}"
    else:
        given["order"] = "postgresql"
        given["plugin_options"] = {"order.postgresql": {"dsn": f"host=127.0.0.1 port={absent}"}}
    before = set(threading.enumerate())

    def assert_released():
        assert set(threading.enumerate()) <= before
        open_data_dir(tmp_path).close()
        for port in (client, peer):
            socket.create_server(("127.0.0.1", port)).close()

    return given, assert_released


async def with_block(opening):
    async with opening:
        pytest.fail("opened without a quorum")


async def awaited(opening):
    await opening
    pytest.fail("opened without a quorum")


@pytest.mark.parametrize("use", [with_block, awaited])
@pytest.mark.parametrize("backend", ["trio", "asyncio"])
def test_cancel_scope(settings, backend, use):
    given, assert_released = settings
    open_node = trimaran.open_node if backend == "trio" else trimaran.open_node_asyncio

    async def main():
        async with anyio.create_task_group() as group:
            group.start_soon(use, open_node(**given))
            await given["log"].wait()
            group.cancel_scope.cancel()
        assert_released()

    anyio.run(main, backend=backend)


@pytest.mark.parametrize("use", [with_block, awaited])
@pytest.mark.parametrize("timeout_s", [0, 0.2])
def test_asyncio_timeout(settings, use, timeout_s):
    given, assert_released = settings

    async def main():
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await use(trimaran.open_node_asyncio(**given))
        assert_released()

    asyncio.run(main())


@pytest.mark.parametrize("timeout_s", [0, 0.2])
def test_blocking_timeout(settings, timeout_s):
    given, assert_released = settings
    with pytest.raises(TimeoutError, match="quorum"):
        trimaran.open_node_blocking(open_timeout_s=timeout_s, **given)
    assert_released()


@contextmanager
def signalled(log, number, handler):
    def send():
        log.began.wait()
        signal.pthread_kill(threading.main_thread().ident, number)

    previous = signal.signal(number, handler)
    sender = threading.Thread(target=send, daemon=True)
    sender.start()
    try:
        yield
        sender.join()
    finally:
        signal.signal(number, previous)


OPENERS = {
    "blocking": lambda given: trimaran.open_node_blocking(**given),
    "asyncio": lambda given: asyncio.run(with_block(trimaran.open_node_asyncio(**given))),
    "trio": lambda given: trio.run(with_block, trimaran.open_node(**given)),
}


@pytest.mark.parametrize("style", OPENERS)
def test_ctrl_c(settings, style):
    given, assert_released = settings
    with signalled(given["log"], signal.SIGINT, signal.default_int_handler), pytest.raises(KeyboardInterrupt):
        OPENERS[style](given)
    assert_released()


@pytest.mark.parametrize("style", ["blocking", "asyncio"])
def test_sigterm_handler_that_exits(settings, style):
    def leave(*_):
        raise SystemExit(0)

    given, assert_released = settings
    with signalled(given["log"], signal.SIGTERM, leave), pytest.raises(SystemExit):
        OPENERS[style](given)
    assert_released()

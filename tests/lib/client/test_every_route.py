"""A call means the same on every route: over TCP and a Unix socket, blocking and async, remote and embedded."""

import shutil
from contextlib import ExitStack, contextmanager
from functools import partial
from inspect import isawaitable

import pytest
from anyio.from_thread import start_blocking_portal

import trimaran
from tests import servers
from tests.lib.client.blocking.ends import until
from trimaran import Get, Put, errors

KINDS = ["blocking", "asyncio", "trio"]
REMOTE = [f"{place} {kind}" for place in ("tcp", "unix") for kind in KINDS]
EVERY = [*REMOTE, *(f"embedded {kind}" for kind in KINDS)]
NODES = {"blocking": trimaran.open_node_blocking, "asyncio": trimaran.open_node_asyncio, "trio": trimaran.open_node}


class Caller:
    """Calls a client of either kind from the test's thread."""

    def __init__(self, stack, kind, opening):
        self._stack = stack
        self._portal = None if kind == "blocking" else stack.enter_context(start_blocking_portal(kind))
        self.client = self.enter(opening())

    def enter(self, manager):
        return self._stack.enter_context(self._portal.wrap_async_context_manager(manager) if self._portal else manager)

    def __call__(self, call):
        async def in_loop():
            result = call(self.client)
            return await result if isawaitable(result) else result

        return self._portal.call(in_loop) if self._portal else call(self.client)


def server_in(folder):
    port = servers.free_port()
    server = servers.trimaran(folder, "--listen-client-urls", f"http://127.0.0.1:{port},unix://{folder}/s")
    server.url = f"http://127.0.0.1:{port}"
    return server


@contextmanager
def connected(route, server):
    place, kind = route.split()
    url = server.url if place == "tcp" else f"unix://{server.directory}/s"
    with ExitStack() as stack:
        connect = trimaran.connect_blocking if kind == "blocking" else trimaran.connect
        call = Caller(stack, kind, partial(connect, url))
        call(lambda client: client.get("first"))  # a thread uses its own socket only once the client is connected
        yield call


@pytest.fixture(scope="module")
def shared_server(tmp_path_factory):
    with servers.running(server_in(tmp_path_factory.mktemp("s"))) as server:
        yield server


@contextmanager
def opened(route, folder, server):
    if route in REMOTE:
        with connected(route, server) as call:
            yield call
        return
    kind, peer = route.split()[1], f"http://127.0.0.1:{servers.free_port()}"
    settings = {"data_dir": folder / "data", "listen_peer_urls": peer, "initial_advertise_peer_urls": peer}
    with ExitStack() as stack:
        yield Caller(stack, kind, partial(NODES[kind], **settings))


@pytest.mark.parametrize("route", EVERY)
def test_errors_have_the_same_class_and_say_that_nothing_was_applied(route, tmp_path, shared_server):
    mistakes = {
        errors.LeaseNotFound: lambda client: client.put("k", b"", lease=7),
        errors.FutureRev: lambda client: client.do(Get("k", revision=10**9)),
        errors.DuplicateKey: lambda client: client.txn(success=[Put("k"), Put("k")]),
        errors.RequestTooLarge: lambda client: client.put("k", bytes(1_800_000), ttl_s=5),
    }
    with opened(route, tmp_path, shared_server) as call:
        for error, mistake in mistakes.items():
            with pytest.raises(error) as raised:
                call(mistake)
            assert raised.value.retry_safe
        assert call(lambda client: client.get("k")) is None


@pytest.mark.long
@pytest.mark.parametrize("route", EVERY)
def test_write_without_a_majority_ends_at_its_deadline(route, tmp_path_factory):
    folder = tmp_path_factory.mktemp("s")
    with ExitStack() as stack:
        server = stack.enter_context(servers.running(server_in(folder))) if route in REMOTE else None
        call = stack.enter_context(opened(route, folder, server))
        call(lambda client: client.cluster.add([f"http://127.0.0.1:{servers.free_port()}"]))
        with pytest.raises(errors.DeadlineExceeded) as raised:
            call(lambda client: client.using(timeout_s=0.2).put("k", b""))
        assert not raised.value.retry_safe


@pytest.mark.long
@pytest.mark.parametrize("route", REMOTE)
@pytest.mark.parametrize("operation", [Get("config", "d"), Put("other"), None], ids=["range", "put", "get"])
def test_call_notices_an_older_store_with_the_same_id(route, operation, tmp_path_factory):
    folder = tmp_path_factory.mktemp("s")
    with servers.running(server_in(folder)) as server, connected(route, server) as call:
        call(lambda client: client.put("config", b"restored"))
        server.kill()
        shutil.copytree(folder / "data", folder / "older")
        server.start()
        until(lambda: succeeds(call))
        call(lambda client: client.put("config", b"lost"))
        live = call.enter(call.client.typed(str).live("config"))
        for _ in range(10):  # only these calls show the later revisions
            call(lambda client: client.put("other", b""))
        server.kill()
        shutil.rmtree(folder / "data")
        (folder / "older").rename(folder / "data")
        server.start()
        until(lambda: succeeds(call))
        call(lambda client: client.get("config") if operation is None else client.do(operation))
        until(lambda: call(lambda _: live.value) == "restored")


def succeeds(call):
    """Whether the client has connected again. This call's response is not checked for a replaced store."""
    try:
        call(lambda client: client.leases())
    except errors.ApiError:
        return False
    return True

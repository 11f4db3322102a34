"""The options of `connect`, each over a real server where possible."""

from __future__ import annotations

import shutil
import ssl
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from itertools import chain, repeat
from math import inf
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import anyio
import anyio.to_thread
import grpc
import pytest
import trustme

import trimaran
from tests.lib.client.ends import SOON_S, End
from tests.lib.client.proxy import Proxy
from tests.servers import ETCD, Server, etcd, running
from tests.servers import trimaran as trimaran_server
from trimaran.api import errors
from trimaran.api.messages import StatusResponse
from trimaran_client import ClientClosed, NotSent, OldCluster, Permission
from trimaran_client.remote.caller import RemoteCaller
from trimaran_client.remote.certificates import client_context

pytestmark = pytest.mark.anyio

WRONG = "not-hers"


@pytest.fixture(params=["trimaran", ETCD])
def end(request: pytest.FixtureRequest, tmp_path: Path) -> End:
    kind = str(request.param)
    return End(kind, request.getfixturevalue(f"{kind}_url"), tmp_path, request.node.originalname + tmp_path.name)


@pytest.fixture(params=["trimaran", ETCD])
def server(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Server]:
    """A server for this test alone."""
    make = trimaran_server if request.param == "trimaran" else etcd
    with running(make(tmp_path / "member")) as server:
        yield server


@pytest.mark.parametrize(
    ("options", "words"),
    [
        ({"endpoints": ""}, "no endpoint in"),
        ({"endpoints": []}, "no endpoint in"),
        ({"endpoints": "ftp://127.0.0.1"}, "ftp"),
        ({"timeout_s": 0}, "timeout_s must be positive, got 0"),
        ({"dial_timeout_s": -1}, "dial_timeout_s must be positive, got -1"),
        ({"keepalive_interval_s": 0}, "keepalive_interval_s must be positive, got 0"),
        ({"receive_bytes_max": 0}, "receive_bytes_max must be positive, got 0"),
        ({"auto_sync_interval_s": 0.0}, "auto_sync_interval_s"),
        ({"token": "t", "user": "u"}, "mutually exclusive"),
        ({"password": "p"}, "requires user"),
        ({"endpoints": "https://127.0.0.1", "cert_file": "c.pem"}, "needs both"),
        ({"endpoints": "https://127.0.0.1", "ca_file": "/nowhere/ca.pem"}, "nowhere.+ca.pem"),
    ],
)
async def test_invalid_argument_is_rejected_by_name(options: dict[str, Any], words: str) -> None:
    with pytest.raises(ValueError, match=words):
        trimaran.connect(**options)


async def test_password_appears_in_no_error_message() -> None:
    with pytest.raises(ValueError, match="requires user") as caught:
        trimaran.connect(password="hunter2")
    assert "hunter2" not in str(caught.value)


async def test_body_exception_propagates_unchanged(end: End) -> None:
    with pytest.raises(KeyError, match="mine"):
        async with end.connect():
            raise KeyError("mine")


async def test_closed_client_rejects_calls_and_fails_pending_ones(end: End) -> None:
    async with end.connect() as client:
        watch = client.watch(end.key())
        await watch.__aenter__()
        lease = client.lease(10)
        await lease.__aenter__()
    with pytest.raises(errors.Canceled, match="closed"):
        await client.get(end.key())
    with pytest.raises(errors.Canceled, match="closed"):
        await anext(watch)
    with pytest.raises(ClientClosed):
        await client.watch(end.key()).__aenter__()
    assert lease.lost


async def test_call_from_another_event_loop_is_rejected(end: End) -> None:
    """Calls in the other loop would hang intermittently, and so would those in the owning loop."""
    async with end.connect() as client:
        await client.put(end.key(), b"v")
        with ThreadPoolExecutor(1) as thread:
            for call in (partial(client.get, end.key()), client.watch(end.key()).__aenter__):
                with pytest.raises(RuntimeError, match="belongs to another event loop"):
                    await anyio.to_thread.run_sync(lambda call=call: thread.submit(anyio.run, call).result())
        assert await client.get(end.key()) is not None


async def test_several_endpoints_in_one_string(end: End) -> None:
    port = urlsplit(end.url).port
    async with trimaran.connect(f"127.0.0.1:{port}, http://localhost:{port}") as client:
        assert client.endpoints == (f"http://127.0.0.1:{port}", f"http://localhost:{port}")
        await client.put(end.key(), b"x")


async def test_messages_are_bounded_in_both_directions(end: End) -> None:
    async with end.connect(send_bytes_max=1_000, receive_bytes_max=2_000) as client:
        with pytest.raises(errors.ApiError, match="larger than max") as caught:
            await client.put(end.key(), b"x" * 1_000)
        assert caught.value.code is errors.StatusCode.RESOURCE_EXHAUSTED
        assert caught.value.retry_safe
        for number in range(4):
            await client.put(end.key(f"{number}"), b"x" * 900)
        with pytest.raises(errors.ApiError, match="larger than max"):
            await client.get_prefix(end.key())
        kv = await client.get(end.key("1"))
        assert kv is not None


async def test_gzip_compresses_requests_if_the_server_supports_it(end: End) -> None:
    """etcd 3.4 does not accept gzip, so it gets uncompressed requests."""
    value = b"much of the same " * 5_000
    port = urlsplit(end.url).port
    assert port is not None
    with Proxy(port) as proxy:
        async with trimaran.connect(proxy.url, gzip=True) as client:
            await client.put(end.key(), value)
            kv = await client.get(end.key())
            assert kv is not None
            assert kv.value == value
            assert end.is_etcd or proxy.up_bytes < len(value) / 10
            async with client.watch(end.key(), start_revision=kv.mod_revision) as watch:
                assert (await anext(watch)).kv.value == value


async def test_compressed_responses_are_decoded() -> None:
    with server_of_version("3.6.0" + " and more" * 1_000) as url:
        async with trimaran.connect(url) as client:
            assert (await client.maintenance.status()).version.endswith("and more")


async def test_custom_metadata_is_sent() -> None:
    received: list[dict[str, str]] = []
    with server_of_version("3.6.0", received) as url:
        async with trimaran.connect(url, metadata=[("x-request-source", "tests")]) as client:
            await client.maintenance.status()
    assert [metadata.get("x-request-source") for metadata in received] == ["tests"]


async def test_custom_metadata_is_accepted(end: End) -> None:
    async with end.connect(metadata=[("x-request-source", "tests")]) as client:
        await client.put(end.key(), b"x")


# -- users


@pytest.mark.parametrize("server", [ETCD], indirect=True)
@pytest.mark.parametrize(("timeout_s", "cancel_after_s"), [(2, None), (None, 2)], ids=["timeout", "cancellation"])
async def test_token_that_a_restored_etcd_ignores_is_replaced(server, tmp_path, timeout_s, cancel_after_s):
    async with trimaran.connect(server.url) as root:
        await root.auth.user_add("root", "pw")
        await root.auth.user_grant_role("root", "root")
        await root.put("k", b"saved")
        await root.auth.enable()
    server.stop()
    shutil.copytree(data := server.directory / "data", tmp_path / "saved")
    server.start()
    async with trimaran.connect(server.url, user="root", password="pw") as root:
        for _ in range(50):  # the next token has an index that the restored log does not reach
            await root.put("k", b"lost")
    async with trimaran.connect(server.url, user="root", password="pw", timeout_s=timeout_s) as client:
        await client.get("k")
        server.kill()
        shutil.rmtree(data)
        (tmp_path / "saved").rename(data)
        server.start()
        found = None
        with anyio.fail_after(SOON_S):
            while found is None:
                with anyio.move_on_after(cancel_after_s), suppress(errors.DeadlineExceeded):
                    found = await client.get("k")
        assert found.value == b"saved"


@pytest.mark.parametrize(("timeout_s", "cancel_after_s"), [(0.5, None), (None, 0.5)], ids=["timeout", "cancellation"])
async def test_login_that_outlasts_every_call_still_succeeds(server, monkeypatch, timeout_s, cancel_after_s):
    async def slow_login(*arguments, log_in=RemoteCaller._authenticate):
        await anyio.sleep(0.6)
        return await log_in(*arguments)

    async with trimaran.connect(server.url) as root:
        await root.auth.user_add("root", "pw")
        await root.auth.user_grant_role("root", "root")
        await root.auth.enable()
    async with trimaran.connect(server.url, user="root", password="pw") as client:
        await client.auth.user_change_password("root", "pw")  # which invalidates the token
        monkeypatch.setattr(RemoteCaller, "_authenticate", slow_login)
        results = []
        with anyio.fail_after(SOON_S):
            while not any(results):
                results.append(None)
                with anyio.move_on_after(cancel_after_s), suppress(errors.DeadlineExceeded):
                    results[-1] = await client.using(timeout_s=timeout_s).increment("n")
        assert results[0] is None


@pytest.mark.parametrize(
    ("timeout_s", "delays_s"),
    [(0.5, [0.6]), (None, [inf, inf, 0])],
    ids=["outlasts the client's timeout", "hangs without blocking other logins"],
)
async def test_short_calls_recover_despite_a_slow_background_login(trimaran_url, monkeypatch, timeout_s, delays_s):
    delays = chain(delays_s, repeat(delays_s[-1]))

    async def slow_login(*arguments, log_in=RemoteCaller._authenticate):
        await anyio.sleep(next(delays))
        return await log_in(*arguments)

    monkeypatch.setattr(RemoteCaller, "_authenticate", slow_login)
    async with trimaran.connect(trimaran_url, user="root", password="pw", timeout_s=timeout_s) as client:
        members = None
        with anyio.fail_after(SOON_S):
            while not members:
                with suppress(errors.DeadlineExceeded):
                    members = await client.using(timeout_s=0.5).cluster.members()
                await anyio.sleep(0.05)  # so that the background login is the second one


async def test_token_is_requested_on_demand_and_renewed_when_rejected(server: Server) -> None:
    """A member that restarts has forgotten its simple tokens."""
    async with trimaran.connect(server.url) as root:
        await root.auth.user_add("root", "rootpw")
        await root.auth.user_grant_role("root", "root")
        await root.auth.user_add("ada", "adapw")
        await root.auth.role_add("r")
        await root.auth.role_grant_permission("r", Permission.readwrite("k"))
        await root.auth.user_grant_role("ada", "r")
        await root.auth.enable()
        with pytest.raises(errors.UserEmpty):
            await root.get("k")
    async with trimaran.connect(server.url, user="ada", password=WRONG) as client:
        with pytest.raises(errors.AuthFailed) as caught:
            await client.get("k")
        assert WRONG not in str(caught.value)
    async with trimaran.connect(server.url, user="ada", password="adapw") as client, client.watch("k") as watch:
        await client.put("k", b"1")
        assert (await anext(watch)).kv.value == b"1"
        with pytest.raises(errors.PermissionDenied):
            await client.get("other")
        with pytest.raises(errors.PermissionDenied):
            async with client.watch("other"):
                pass
        await anyio.to_thread.run_sync(server.stop)
        await anyio.to_thread.run_sync(server.start)
        with anyio.fail_after(SOON_S):
            await client.put("k", b"2")
            assert (await anext(watch)).kv.value == b"2"
        async with trimaran.connect(server.url, user="root", password="rootpw") as root:
            await root.auth.user_add("bob", "bobpw")  # the auth revision rises: older tokens are rejected for writes
        with anyio.fail_after(SOON_S):
            await client.put("k", b"3")
            assert (await anext(watch)).kv.value == b"3"


async def test_user_is_ignored_if_auth_is_disabled(end: End) -> None:
    async with end.connect(user="ada", password="x") as client:
        await client.put(end.key(), b"x")


# -- TLS and sockets


@pytest.fixture(params=["trimaran", ETCD])
def secure(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[tuple[Server, Path]]:
    """A server that requires client certificates, and a folder with ca.pem, client.pem, client.key."""
    authority = trustme.CA()
    for name, issued in (
        ("server", authority.issue_cert("127.0.0.1", "localhost")),
        ("client", authority.issue_cert("ada@example.org", common_name="ada")),
    ):
        issued.cert_chain_pems[0].write_to_path(tmp_path / f"{name}.pem")
        issued.private_key_pem.write_to_path(tmp_path / f"{name}.key")
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    flags = ["--cert-file", str(tmp_path / "server.pem"), "--key-file", str(tmp_path / "server.key")]
    flags += ["--trusted-ca-file", str(tmp_path / "ca.pem"), "--client-cert-auth"]
    context = ssl.create_default_context(cafile=tmp_path / "ca.pem")
    context.load_cert_chain(tmp_path / "client.pem", tmp_path / "client.key")
    with ExitStack() as stack:
        if request.param == "trimaran":
            server = stack.enter_context(running(trimaran_server(tmp_path / "member", *flags, tls=context)))
        else:
            server = etcd(tmp_path / "member", *flags)
            url = server.url.replace("http://", "https://")
            server.command = [part.replace(server.url, url) for part in server.command]
            server.url, server.tls = url, context
            stack.enter_context(running(server))
        yield server, tmp_path


async def test_tls_with_a_client_certificate(secure: tuple[Server, Path]) -> None:
    server, folder = secure
    context = client_context(folder / "ca.pem", folder / "client.pem", folder / "client.key")
    async with trimaran.connect(server.url, tls=context) as client:
        await client.put("k", b"x")
    files: dict[str, Any] = {"ca_file": folder / "ca.pem"}
    files |= {"cert_file": folder / "client.pem", "key_file": folder / "client.key"}
    async with trimaran.connect(server.url, **files) as client, client.watch("k") as watch:
        await client.put("k", b"x" * 100_000)
        assert (await anext(watch)).kv.value == b"x" * 100_000


async def test_untrusted_certificate_is_rejected_on_either_side(secure: tuple[Server, Path]) -> None:
    server, folder = secure
    async with trimaran.connect(server.url, dial_timeout_s=3) as client:  # the error needs a finished handshake
        with pytest.raises(NotSent, match=r"(?i)certificate"):
            await client.get("k")
    async with trimaran.connect(server.url, ca_file=folder / "ca.pem", dial_timeout_s=0.5) as client:
        with pytest.raises(errors.ApiError) as caught:
            await client.get("k")
        assert caught.value.code is errors.StatusCode.UNAVAILABLE
    plain = server.url.replace("https://", "http://")
    async with trimaran.connect(plain, dial_timeout_s=0.5) as client:
        with pytest.raises(errors.ApiError) as caught:
            await client.get("k")
        assert caught.value.code is errors.StatusCode.UNAVAILABLE


async def test_unix_socket(tmp_path: Path) -> None:
    path = tmp_path / "s"
    server = trimaran_server(tmp_path / "member", "--listen-client-urls", f"unix://{path}")
    at = server.command.index("--listen-client-urls")
    server.command[at + 1] = f"{server.url},unix://{path}"
    del server.command[-2:]
    with running(server):
        async with trimaran.connect(f"unix://{path}") as client:
            await client.put("k", b"x")
            kv = await client.get("k")
            assert kv is not None


# -- old clusters


@contextmanager
def server_of_version(version: str, received: list[dict[str, str]] | None = None) -> Iterator[str]:
    """A server that reports this etcd version, and does nothing else. It adds each call's metadata to `received`."""

    def status(request: bytes, context: grpc.ServicerContext) -> bytes:
        if received is not None:
            received.append(dict(context.invocation_metadata()))
        return StatusResponse(version=version).SerializeToString()

    server = grpc.server(ThreadPoolExecutor(1), compression=grpc.Compression.Gzip)
    methods = {"Status": grpc.unary_unary_rpc_method_handler(status)}
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("etcdserverpb.Maintenance", methods),))
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    try:
        yield f"http://127.0.0.1:{port}"
    finally:
        server.stop(0)


@pytest.mark.parametrize(("version", "old"), [("3.3.27", True), ("2.3.8", True), ("3.4.0", False), ("4.0.0", False)])
async def test_old_cluster_is_rejected_on_request(version: str, old: bool) -> None:
    with server_of_version(version) as url:
        if old:
            with pytest.raises(OldCluster, match=version):
                async with trimaran.connect(url, reject_old_cluster=True):
                    pytest.fail("the block was entered")
        else:
            async with trimaran.connect(url, reject_old_cluster=True):
                pass
        async with trimaran.connect(url):
            pass

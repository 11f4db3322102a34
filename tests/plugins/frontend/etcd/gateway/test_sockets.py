"""The gateway on real sockets: slow readers, timers, TLS, graceful shutdown."""

from __future__ import annotations

import json
import ssl
from pathlib import Path

import h11
import pytest
import trio
import trio.testing
import trustme

from tests.plugins.frontend.etcd.gateway.store import PUT, Store, post
from tests.plugins.frontend.etcd.peer import HELLO, EchoMember
from tests.plugins.frontend.etcd.serving import connected, host_port, run, serving
from trimaran.api.call import Call, Method
from trimaran.api.messages import KeyValue, RangeResponse
from trimaran.hooks.frontend import TlsFiles
from trimaran_etcd import EtcdOptions
from trimaran_h2 import frames as f

KEYS = 40_000


class Large(EchoMember):
    """A member whose Range has a long response, and whose Watch sends more whenever it is writable."""

    def __init__(self) -> None:
        super().__init__()
        kvs = [KeyValue(key=b"%08d" % at, value=b"v" * 100) for at in range(KEYS)]
        self.answer = RangeResponse(kvs=kvs, count=KEYS).SerializeToString()
        self.stopped = 0
        self.methods = {
            "/etcdserverpb.KV/Range": Method("/etcdserverpb.KV/Range", False, False, self.range),
            "/etcdserverpb.KV/Put": Method("/etcdserverpb.KV/Put", False, False, self.put),
            "/etcdserverpb.Maintenance/Snapshot": Method(
                "/etcdserverpb.Maintenance/Snapshot", False, True, self.snapshot
            ),
        }

    def range(self, call: Call, message: bytes) -> None:
        del message
        call.reply(self.answer)

    @staticmethod
    def put(call: Call, message: bytes) -> None:
        del message
        call.reply(b"")

    def snapshot(self, call: Call, message: bytes) -> None:
        del message
        left = [400]

        def run_slice() -> None:
            while left[0]:
                left[0] -= 1
                if not call.send(b"\x1a\x90\x4e" + b"b" * 10_000):  # the field `blob`
                    self.stopped += 1
                    return
            call.finish()

        call.on_writable = run_slice
        run_slice()


async def response_of(stream: trio.abc.Stream, pause: bool = False) -> tuple[int, bytes]:
    client = h11.Connection(h11.CLIENT)
    client.send(h11.Request(method="POST", target="/", headers=[("host", "x")]))
    client.send(h11.EndOfMessage())
    status, body = 0, b""
    while True:
        event = client.next_event()
        if event is h11.NEED_DATA:
            if pause:
                await trio.testing.wait_all_tasks_blocked()  # the server has filled the socket
            client.receive_data(bytes(await stream.receive_some(16_384 if pause else 1_000_000)))
        elif isinstance(event, h11.Response):
            status = event.status_code
        elif isinstance(event, h11.Data):
            body += bytes(event.data)
        elif isinstance(event, h11.EndOfMessage):
            return status, body


def test_a_long_response_is_complete_and_does_not_block_others() -> None:
    async def main() -> None:
        async with serving(Large()) as frontend:
            slow = await trio.open_tcp_stream(*host_port(frontend))
            quick = await trio.open_tcp_stream(*host_port(frontend))
            await slow.send_all(post("/v3/kv/range", b"{}"))
            while not frontend._queue:
                await trio.lowlevel.checkpoint()
            await quick.send_all(PUT)
            assert await response_of(quick) == (200, b"{}")
            assert frontend._queue, "the long answer was written first"
            status, body = await response_of(slow)
            assert status == 200
            assert len(json.loads(body)["kvs"]) == KEYS
            await slow.aclose()
            await quick.aclose()

    run(main)


def test_a_stream_waits_for_a_slow_reader_and_loses_nothing() -> None:
    async def main() -> None:
        member = Large()
        async with serving(member) as frontend:
            stream = await trio.open_tcp_stream(*host_port(frontend))
            await stream.send_all(post("/v3/maintenance/snapshot", b"{}"))
            status, body = await response_of(stream, pause=True)
            assert status == 200
            assert len(body.splitlines()) == 400
            assert member.stopped > 2
            await stream.aclose()

    run(main)


def test_http2_streams_and_long_responses_respect_flow_control() -> None:
    async def main() -> None:
        async with serving(Large()) as frontend, connected(frontend, HELLO) as client:
            fields = {"content_type": "application/json", "te": ""}
            for stream_id, path in ((1, "/v3/maintenance/snapshot"), (3, "/v3/kv/range")):
                await client.send(client.peer.headers(stream_id, path, False, **fields))
                await client.send(f.frame(f.DATA, f.END_STREAM, stream_id, b"{}"))
            ended: dict[int, int] = {}
            while len(ended) < 2:
                frame = await client.until(lambda frame: frame.kind == f.DATA)
                ended |= {frame.stream_id: 1} if frame.flags & f.END_STREAM else {}
                if frame.payload:
                    size = len(frame.payload)
                    await client.send(f.window_update_frame(0, size) + f.window_update_frame(frame.stream_id, size))
            text = {
                at: b"".join(frame.payload for frame in client.seen if frame.kind == f.DATA and frame.stream_id == at)
                for at in (1, 3)
            }
            assert len(text[1].splitlines()) == 400
            assert len(json.loads(text[3])["kvs"]) == KEYS

    run(main)


@pytest.mark.parametrize(
    ("sent", "name"),
    [
        (b"", "handshake_timeout"),
        (b"POST /v3/kv/put HTTP/1.1\r\nhos", "handshake_timeout"),
        (b"POST /v3/kv/put HTTP/1.1\r\nhost: x\r\ncontent-length: 100\r\n\r\n{", "http_body_timeout"),
        (PUT, "http_idle_timeout"),
        (PUT + b"GET /hea", "handshake_timeout"),
        (post("/v3/lock/lock", b'{"name":"YQ=="}') + PUT * 2000, "http_body_timeout"),
    ],
)
def test_a_stalled_client_is_disconnected(sent: bytes, name: str) -> None:
    """A byte now and then does not keep a request open. All other timeouts are much longer."""
    limits = {"handshake_timeout": 1000.0, "http_body_timeout": 1000.0, "http_idle_timeout": 1000.0, name: 0.3}

    async def main() -> None:
        async with serving(Store(), options=EtcdOptions(**limits)) as frontend:  # type: ignore[arg-type]
            stream = await trio.open_tcp_stream(*host_port(frontend))
            if sent:
                await stream.send_all(sent)
            while await stream.receive_some(1000):
                pass
            await stream.aclose()

    run(main)


def test_a_pending_call_does_not_time_out_and_completes_during_a_drain() -> None:
    async def main() -> None:
        member = Store()
        options = EtcdOptions(handshake_timeout=0.1, http_body_timeout=0.1, http_idle_timeout=0.1)
        async with serving(member, options=options) as frontend:
            stream = await trio.open_tcp_stream(*host_port(frontend))
            await stream.send_all(post("/v3/lock/lock", b'{"name":"YQ=="}'))
            while not member.waiting:
                await trio.lowlevel.checkpoint()
            assert not any(wire.tick for wire in frontend._wires)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(frontend.drain)
                await trio.testing.wait_all_tasks_blocked()
                member.waiting[0].reply(b"")
                member.turn_end()
                assert await response_of(stream) == (200, b"{}")
                await stream.aclose()

    run(main)


def test_tls_serves_json_over_both_http_versions(tmp_path: Path) -> None:
    authority = trustme.CA()
    server = authority.issue_cert("localhost", "127.0.0.1")
    for blob, name in [(server.cert_chain_pems[0], "cert.pem"), (server.private_key_pem, "key.pem")]:
        blob.write_to_path(str(tmp_path / name))
    files = TlsFiles(str(tmp_path / "cert.pem"), str(tmp_path / "key.pem"))

    async def main() -> None:
        async with serving(Store(), ["https://127.0.0.1:0"], tls=files) as frontend:
            for protocol in ("http/1.1", "h2"):
                context = ssl.create_default_context()
                authority.configure_trust(context)
                context.set_alpn_protocols([protocol])
                plain = await trio.open_tcp_stream(*host_port(frontend))
                stream = trio.SSLStream(plain, context, server_hostname="127.0.0.1")
                await stream.do_handshake()
                assert stream.selected_alpn_protocol() == protocol
                if protocol == "http/1.1":
                    await stream.send_all(PUT)
                    assert await response_of(stream) == (200, b"{}")
                await plain.aclose()

    run(main)

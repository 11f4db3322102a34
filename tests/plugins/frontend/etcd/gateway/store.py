"""A fake member and raw HTTP/1.1 requests for the gateway's tests."""

from __future__ import annotations

from tests.plugins.frontend.etcd.peer import EchoMember
from trimaran.api.call import Method


class Store(EchoMember):
    """A member that counts its requests; a Lock waits."""

    def __init__(self) -> None:
        super().__init__()
        self.messages: list[bytes] = []
        self.methods = {
            "/etcdserverpb.KV/Put": Method("/etcdserverpb.KV/Put", False, False, self.put),
            "/etcdserverpb.KV/Range": Method("/etcdserverpb.KV/Range", False, False, self.unary),
            "/v3lockpb.Lock/Lock": Method("/v3lockpb.Lock/Lock", False, False, self.later),
            "/etcdserverpb.Lease/LeaseKeepAlive": Method("/etcdserverpb.Lease/LeaseKeepAlive", True, True, self.stream),
            "/etcdserverpb.Watch/Watch": Method("/etcdserverpb.Watch/Watch", True, True, self.bug),
        }

    def put(self, call: object, message: bytes) -> None:
        self.messages.append(message)
        call.reply(b"")  # type: ignore[attr-defined]

    def stream(self, call: object) -> Store:
        self.waiting.append(call)
        return self

    def bug(self, call: object) -> object:
        raise RuntimeError("a bug")

    def on_message(self, message: bytes) -> None:
        self.messages.append(message)

    def on_half_close(self) -> None:
        self.waiting[-1].finish()


def post(path: str, body: bytes, *fields: str) -> bytes:
    lines = [f"POST {path} HTTP/1.1", "host: x", f"content-length: {len(body)}", *fields, "", ""]
    return "\r\n".join(lines).encode() + body


PUT = post("/v3/kv/put", b'{"key":"YQ=="}')

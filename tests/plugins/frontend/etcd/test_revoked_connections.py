"""A change of --client-crl-file closes the open connections of the certificates that it lists."""

import ssl
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from math import inf

import pytest
import trio
import trustme
from cryptography import x509

from tests.plugins.transport.certificates import write_authority, write_pair, write_revoked
from tests.plugins.transport.links import run
from tests.system.durability.nodes import QUIET, call, put
from trimaran.api import messages as pb
from trimaran_etcd import frontend
from trimaran_h2.frames import PREFACE
from trimaran_server.lifecycle import open_node
from trimaran_settings.keywords import resolve

WATCH = b'{"create_request": {"key": "aw=="}}'
#: What each kind of client sends, and a part of the response.
CLIENTS = {
    "idle HTTP/2": (PREFACE + b"\0\0\0\4\0\0\0\0\0", b"\4\1"),
    "metrics": (b"GET /metrics HTTP/1.1\r\nHost: a\r\n\r\n", b"200 OK"),
    "watch": (b"POST /v3/watch HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%s" % (len(WATCH), WATCH), b"created"),
}
POLICY = '[roles.a]\nusers = ["ann"]\nallow = [{{ prefix = "k", access = "{}" }}]\n'


async def expect(stream, wanted):
    received = b""
    while wanted not in received:
        more = await stream.receive_some()
        assert more, received
        assert not more.startswith((b"HTTP/1.1 4", b"HTTP/1.1 5")), more
        received += more


async def until_closed(stream):
    with suppress(trio.BrokenResourceError):
        while await stream.receive_some():
            pass


@asynccontextmanager
async def revoked_clients(folder, **settings):
    """A node, a connection of each kind that has just been revoked, and a watch of the same user that has not."""
    authority = trustme.CA()
    stolen, valid = (authority.issue_cert("ann.example", common_name="ann") for _ in range(2))
    cert, key = write_pair(authority.issue_cert("127.0.0.1"), folder / "server")
    write_revoked(crl := folder / "crl", authority)
    settings |= {"data_dir": folder / "data", "listen_client_urls": ["https://127.0.0.1:0"], "client_cert_auth": True}
    settings |= {"cert_file": cert, "key_file": key, "trusted_ca_file": write_authority(authority, folder / "ca.pem")}
    config = resolve({**settings, "client_crl_file": str(crl)}).config
    async with open_node(config, log=QUIET) as node, AsyncExitStack() as closing:

        async def connect(certificate, kind):
            context, port = ssl.create_default_context(), int(node.client_urls[0].rpartition(":")[2])
            authority.configure_trust(context)
            certificate.configure_cert(context)
            stream = await trio.open_ssl_over_tcp_stream("127.0.0.1", port, ssl_context=context)
            closing.push_async_callback(trio.aclose_forcefully, stream)
            await stream.send_all(CLIENTS[kind][0])
            await expect(stream, CLIENTS[kind][1])
            return stream

        revoked, kept = [await connect(stolen, kind) for kind in CLIENTS], await connect(valid, "watch")
        write_revoked(crl, authority, x509.load_pem_x509_certificate(stolen.cert_chain_pems[0].bytes()).serial_number)
        yield node, revoked, kept


def test_open_connections_of_a_revoked_certificate_are_closed(tmp_path):
    async def test():
        async with revoked_clients(tmp_path) as (node, revoked, kept):
            for stream in revoked:
                await until_closed(stream)
            assert await put(node, b"k")
            await expect(kept, b"events")

    run(test)


@pytest.mark.parametrize("changed", ["policy file", "stored users"])
def test_a_change_of_permissions_first_closes_revoked_connections(changed, tmp_path, monkeypatch):
    monkeypatch.setattr(frontend, "CHECK_INTERVAL_S", inf)
    (policy := tmp_path / "policy.toml").write_text(POLICY.format("read"))
    settings = {"authorization": "policy", "policy_file": str(policy)} if changed == "policy file" else {}

    async def test():
        async with revoked_clients(tmp_path, **settings) as (node, revoked, _):
            if settings:
                policy.write_text(POLICY.format("readwrite"))
            else:
                user = pb.AuthUserAddRequest(name="ann", options={"no_password": True})
                assert (await call(node, "/etcdserverpb.Auth/UserAdd", user)).status == (0, "")
            for stream in revoked:
                await until_closed(stream)

    run(test)

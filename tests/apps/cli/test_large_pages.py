"""Commands and recipes that read in pages stay within a size in bytes when large values follow small ones."""

import json

import pytest
import trio

from tests.apps.cli.ctl import trimaran
from tests.servers import ETCD, etcd, running
from tests.servers import trimaran as trimaran_server
from trimaran import connect, connect_blocking
from trimaran.api.errors import ApiError
from trimaran_client.calls import scanning
from trimaran_client.data import wire
from trimaran_client.data.requests import Put
from trimaran_client.recipes.mirror import Mirror

PAGE_BYTES = 100_000
VALUES = {
    **{b"k/a%04d" % n: b"on" for n in range(400)},
    **{b"k/b%04d" % n: bytes(30_000) for n in range(40)},
    b"k/c": bytes(3 * PAGE_BYTES),
    **{b"k/d%04d" % n: b"on" for n in range(2000)},
}


@pytest.fixture(scope="module", params=[ETCD, "trimaran"])
def server(request, tmp_path_factory):
    with running((etcd if request.param == "etcd" else trimaran_server)(tmp_path_factory.mktemp("server"))) as started:
        with connect_blocking([started.url]) as client:
            puts = [Put(key, value) for key, value in VALUES.items()]
            for first in range(0, len(puts), 110):
                client.txn(success=puts[first : first + 110])
        yield started


@pytest.fixture
def pages(monkeypatch):
    """The keys and bytes of each page that the client decodes, with smaller limits than the real ones."""
    seen = []
    decode = wire.decode

    def recording(op, response):
        result = decode(op, response)
        if getattr(op, "limit", 0):
            seen.append((len(result), len(response)))
        return result

    monkeypatch.setattr(scanning, "PAGE_BYTES", PAGE_BYTES)
    monkeypatch.setattr(scanning, "_PAGE_BYTES_MAX", 2 * PAGE_BYTES)
    monkeypatch.setattr(wire, "decode", recording)
    return seen


def assert_bounded(pages):
    assert max(size for keys, size in pages if keys > 1) <= 2 * PAGE_BYTES
    assert max(keys for keys, _ in pages[-2:]) > 200, "pages grow again after the large values"


def test_usage_reads_bounded_pages(server, pages):
    total = json.loads(trimaran(server, "usage", "--no-history", "-w", "json").out)["total"]
    assert (total["keys"], total["live_bytes"]) == (len(VALUES), sum(map(len, [*VALUES, *VALUES.values()])))
    assert_bounded(pages)


@pytest.mark.parametrize("scan", [lambda client: client.scan("k/"), lambda client: Mirror(client, "k/").base()])
def test_scans_read_bounded_pages(server, pages, scan):
    async def main():
        async with connect([server.url]) as client:
            return [(kv.key, kv.value) async for kv in scan(client)]

    assert trio.run(main) == list(VALUES.items())
    assert_bounded(pages)


def test_scan_fails_only_at_a_single_value_above_the_clients_own_limit(server):
    keys = []
    with (
        connect_blocking([server.url], receive_bytes_max=PAGE_BYTES) as client,
        pytest.raises(ApiError, match="larger than max"),
    ):
        keys.extend(kv.key for kv in client.scan("k/"))
    assert keys[-1] == b"k/b0039"

"""Commands that copy stored values write every one that the server accepts."""

from contextlib import contextmanager

import pytest

from tests import servers
from tests.apps.cli.ctl import process, trimaran
from trimaran import connect_blocking
from trimaran.api.messages import PutRequest

pytestmark = pytest.mark.long

LARGE = {b"a": bytes(400_000), b"b": bytes(1_300_000), b"c": bytes(2_500_000)}
LARGEST = bytes(3_000_000)
FLAGS = ("--max-request-bytes", str(PutRequest(key=b"d", value=LARGEST).ByteSize()))


@contextmanager
def store(folder, *flags):
    with (
        servers.running(servers.trimaran(folder, *flags)) as server,
        connect_blocking(server.url, send_bytes_max=1 << 30) as client,
    ):
        yield server, client


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    with store(tmp_path_factory.mktemp("source"), *FLAGS) as (server, client):
        for key, value in (LARGE | {b"d": LARGEST}).items():
            client.put(key, value)
        yield server


def test_values_up_to_the_limit_are_migrated_reverted_and_mirrored(source, tmp_path):
    with store(tmp_path, *FLAGS) as (there, client):
        moved = trimaran(source, "migrate", "--dest-endpoints", there.url, "--stop-command", "true")
        assert moved.code == 0, moved.err
        assert client.get("d").value == LARGEST
        revision = client.delete("d").revision
        client.delete_prefix("")
        reverted = trimaran(there, "revert", "", "--prefix", "--to-rev", str(revision), "--yes")
        assert reverted.code == 0, reverted.err
        assert {kv.key: kv.value for kv in client.get_prefix("")} == LARGE
        with client.watch("d") as watch, process(source, "make-mirror", there.url):
            assert watch.next(90).kv.value == LARGEST


def test_migrate_names_the_key_that_is_too_large_for_the_destination(source, tmp_path):
    with store(tmp_path) as (there, _):
        moved = trimaran(source, "migrate", "--dest-endpoints", there.url, "--stop-command", "true")
    assert moved.code == 1
    assert "the key b'c' and its value have 2500001 bytes: raise the destination's --max-request-bytes" in moved.err

"""A member needs nothing writable but its own directories."""

import os
import re
import shutil
from contextlib import ExitStack
from pathlib import Path

import pytest

import trimaran
from tests import servers
from tests.plugins.order.server import one_postgres
from trimaran.disk import scratch
from trimaran_cipher.cipher import new_key
from trimaran_cipher.key_file import KeyFile, write_key_file
from trimaran_client.blocking.recipes import save_snapshot_blocking

_WRITES = re.compile(r'open\w*\([^"]*"([^"]*)", [\w|]*O_(?:WRONLY|RDWR)|mkdir\w*\([^"]*"([^"]*)"')
CONFIGURATIONS = {
    "default": "--peer-auto-tls --backup-url=OWN/backup",
    "sqlite": "--log-storage=sqlite --wrappers=encrypted --plugin-option=wrapper.encrypted.key_file=OWN/key",
    "lmdb": "--storage=lmdb",
    "postgresql": "--order=postgresql --state-cache-dir=OWN/cache --wrappers=encrypted "
    "--plugin-option=wrapper.encrypted.key_file=OWN/key",
}


def load(client, snapshot):
    for batch in range(40):
        result = client.txn(success=[trimaran.Put(f"k/{batch % 20}/{n}", os.urandom(1000)) for n in range(100)])
    client.compact(result.revision, physical=True)
    client.maintenance.defragment()
    save_snapshot_blocking(client, snapshot, plaintext=True)
    assert client.get_prefix("k/", count_only=True).count == 2000


@pytest.mark.long
@pytest.mark.parametrize("name", CONFIGURATIONS)
def test_loaded_member_writes_only_to_its_own_directories(tmp_path, name):
    own, trace, key = tmp_path / "own", tmp_path / "trace", new_key()
    own.mkdir()
    write_key_file(own / "key", KeyFile(key, (key,)))
    with ExitStack() as stack:
        flags = CONFIGURATIONS[name].replace("OWN", str(own)).split()
        if name == "postgresql":
            flags.append(f"--order-option=dsn={stack.enter_context(one_postgres()).dsn()}")
        server = servers.trimaran(own, *flags)
        server.command[:0] = [servers.require_tool("strace"), "-Df", "--seccomp-bpf", "-e", "%file", "-o", str(trace)]
        server.environment |= {"PYTHONDONTWRITEBYTECODE": "1", "HOME": "/nonexistent"}
        with servers.running(server), trimaran.connect_blocking(server.url) as client:
            load(client, tmp_path / "snapshot")
    written = {Path("".join(found)) for found in _WRITES.findall(trace.read_text())}
    assert len(written) > 3
    assert {path for path in written if not path.is_relative_to(own)} <= {Path(os.devnull)}


@pytest.mark.skipif(not hasattr(os, "memfd_create"), reason="this Python must use the temporary directory")
@pytest.mark.parametrize("fault", ["missing", "full"])
def test_member_without_a_directory_keeps_snapshots_in_memory(tmp_path, monkeypatch, fault):
    if fault == "full":
        monkeypatch.setattr(scratch, "free_bytes", lambda _: 0)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "missing"))
    with trimaran.open_node_blocking(storage="memory") as node:
        load(node, tmp_path / "snapshot")


@pytest.mark.parametrize("damaged", ["cert.pem", "key.pem", "other key"])
def test_damaged_own_certificate_is_replaced(tmp_path, damaged):
    settings = {
        "data_dir": tmp_path,
        "auto_tls": True,
        "peer_auto_tls": True,
        "listen_client_urls": "https://127.0.0.1:0",
    }
    folder = tmp_path / "fixtures/client"
    trimaran.open_node_blocking(**settings).close()
    if damaged == "other key":
        shutil.copy(tmp_path / "fixtures/peer/key.pem", folder)
    else:
        os.truncate(folder / damaged, 0)
    with (
        trimaran.open_node_blocking(**settings) as node,
        trimaran.connect_blocking(node.client_urls, ca_file=folder / "cert.pem") as client,
    ):
        assert client.get("k") is None

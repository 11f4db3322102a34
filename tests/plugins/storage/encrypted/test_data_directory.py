"""Encrypted members with a data directory: what is on disk, what is refused, rotation, and the offline commands."""

import sqlite3
from base64 import b64encode
from contextlib import closing

import pytest
import trio

import trimaran
from tests.plugins.storage.encrypted.keys import SECRET, activate_new_key, add_key, cli, encrypted, files_in, flags
from tests.servers import running
from tests.servers import trimaran as server
from trimaran.disk import paced
from trimaran.hooks.loader import PluginError
from trimaran.hooks.storage import StorageCorruptError, StorageError, StorageForeignError
from trimaran.runtime.storage import wrappers
from trimaran_cipher.key_file import read_key_file
from trimaran_testing.cluster import open_cluster
from trimaran_tools.restore import snapshot_source

PLAINTEXTS = (SECRET, b"private/name", b"$argon2", b64encode(b"$argon"))


def fill(node):
    for number in range(3):
        node.put(f"private/name{number}", SECRET)
    node.auth.user_add("alice", "password")


def found_in(directory):
    return {text for text in PLAINTEXTS for data in files_in(directory).values() if text in data}


def assert_refused(data, error, match, **settings):
    before = files_in(data)
    with pytest.raises(error, match=match):
        trimaran.open_node_blocking(data_dir=data, **settings)
    assert files_in(data) == before


@pytest.fixture
def data(tmp_path, key_file):
    with trimaran.open_node_blocking(data_dir=tmp_path / "data", log_storage="sqlite", **encrypted(key_file)) as node:
        fill(node)
    return tmp_path / "data"


@pytest.mark.parametrize("storage", ["sqlite", "lmdb"])
def test_no_file_reveals_a_key_a_value_or_a_password_hash(tmp_path, key_file, storage):
    for name, settings, expected in (("plain", {}, set(PLAINTEXTS)), ("encrypted", encrypted(key_file), set())):
        with trimaran.open_node_blocking(data_dir=tmp_path / name, storage=storage, **settings) as node:
            fill(node)
        assert found_in(tmp_path / name) == expected


def test_wrong_missing_or_omitted_key_is_refused(data, tmp_path):
    other = tmp_path / "other.key"
    assert_refused(data, StorageError, "cannot read the key file", log_storage="sqlite", **encrypted(other))
    add_key(other)
    assert_refused(data, StorageForeignError, "which is not in .*other.key", log_storage="sqlite", **encrypted(other))
    assert_refused(data, StorageForeignError, "written with --wrappers 'encrypted'", log_storage="sqlite")
    # Earlier releases refuse every format above 2.
    assert (data / "format").read_text().startswith("trimaran data directory 3\n")


def test_missing_key_file_creates_no_directory(tmp_path):
    with pytest.raises(StorageError, match="add-key"):
        trimaran.open_node_blocking(data_dir=tmp_path / "data", **encrypted(tmp_path / "missing"))
    assert not list(tmp_path.iterdir())


def test_plain_data_is_refused(tmp_path, key_file):
    trimaran.open_node_blocking(data_dir=tmp_path).close()
    assert (tmp_path / "format").read_text().startswith("trimaran data directory 1\n")
    assert_refused(tmp_path, StorageForeignError, "snapshot restore", **encrypted(key_file))
    with (tmp_path / "format").open("a") as file:
        file.write("wrappers encrypted\n")
    assert_refused(tmp_path, StorageForeignError, "is not encrypted", **encrypted(key_file))


@pytest.mark.parametrize(
    ("file", "statement"),
    [
        ("state.db", "UPDATE revisions SET record = (SELECT record FROM revisions ORDER BY position LIMIT 1)"),
        ("state.db", "UPDATE pairs SET key = CAST('root' AS BLOB) WHERE bucket = 'authUsers'"),
        ("log.db", "UPDATE entries SET data = (SELECT data FROM entries ORDER BY log_index LIMIT 1)"),
        ("log.db", "UPDATE entries SET kind = 1"),
    ],
)
def test_tampering_is_detected(data, key_file, file, statement):
    with closing(sqlite3.connect(data / file)) as database, database:
        assert database.execute(statement).rowcount
        if file == "log.db":  # its own checksums need no key, so they can be removed
            database.executescript("UPDATE entries SET checksum = NULL; UPDATE promises SET seal = substr(seal, 1, 16)")
    assert_refused(data, StorageCorruptError, "failed authentication", log_storage="sqlite", **encrypted(key_file))
    assert "failed authentication" in cli("check", data, "--log-storage=sqlite", *flags(key_file), exit_code=1).stderr


@pytest.mark.parametrize("storage", ["sqlite", "lmdb"])
def test_keys_are_rotated_and_retired_while_the_member_runs(tmp_path, key_file, storage):
    settings = {"data_dir": tmp_path, "storage": storage, **encrypted(key_file)}
    for generation in range(3):
        old = read_key_file(key_file).active.id
        with trimaran.open_node_blocking(**settings) as node:
            node.put(f"before{generation}", SECRET)
            activate_new_key(key_file)
            node.put(f"after{generation}", SECRET)
            node.maintenance.defragment()
            cli("encryption", "remove-key", key_file, old)
            revision = node.put(f"retired{generation}", SECRET).revision
    with trimaran.open_node_blocking(**settings) as node:
        assert [kv.value for kv in node.get_prefix("").kvs] == [SECRET] * 9
        assert node.put("last", b"").revision == revision + 1


def test_retiring_a_key_needs_defrag(data, key_file):
    old = read_key_file(key_file).active.id
    activate_new_key(key_file)
    both = key_file.read_bytes()
    cli("encryption", "remove-key", key_file, old)
    assert_refused(data, StorageForeignError, f"key {old}", log_storage="sqlite", **encrypted(key_file))
    key_file.write_bytes(both)
    cli("defrag", "--data-dir", data, "--log-storage=sqlite", *flags(key_file))
    cli("encryption", "remove-key", key_file, old)
    assert "3 live keys" in cli("check", data, "--log-storage=sqlite", *flags(key_file)).stdout


@pytest.mark.long
def test_snapshots_between_members_are_spooled_encrypted(tmp_path, key_file, monkeypatch):
    spools = tmp_path / "spools"
    spools.mkdir()
    numbers = iter(range(1000))
    for module in (paced, wrappers):  # the sender's file, and the receiver's
        monkeypatch.setattr(module, "scratch_file", lambda _: (spools / str(next(numbers))).open("w+b"))

    async def main():
        async with open_cluster(1, tmp_path / "cluster", storage="sqlite", **encrypted(key_file)) as cluster:
            await cluster.clients["m1"].put("private/name", SECRET * 20_000)
            await cluster.clients["m1"].cluster.add(["local://m2:1"])
            cluster.add("m2")
            await cluster.until(lambda: "m2" in cluster.nodes)
            assert (await cluster.clients["m2"].get("private/name")).value == SECRET * 20_000

    trio.run(main)
    assert sum(len(data) > 100_000 for data in files_in(spools).values()) >= 2
    assert not found_in(tmp_path)


@pytest.mark.long
def test_killed_server_keeps_its_writes_and_leaves_no_plaintext(tmp_path, key_file):
    member = server(tmp_path, *flags(key_file))
    with running(member):
        with trimaran.connect_blocking(member.url) as client:
            fill(client)
            activate_new_key(key_file)
            client.put("last", SECRET)
        member.kill()
        assert not found_in(tmp_path)
        member.start()
        with trimaran.connect_blocking(member.url) as client:
            assert [kv.value for kv in client.get_prefix("").kvs] == [SECRET] * 4


@pytest.mark.long
def test_plain_deployment_is_encrypted_by_snapshot_or_migration(tmp_path, key_file, monkeypatch):
    target, other = tmp_path / "target", tmp_path / "other.key"
    target.mkdir()
    add_key(other)
    file, plain, with_key = target / "backup.db", tmp_path / "plain.db", ("--encryption-key-file", key_file)
    seen = []

    def read_source(source, keys):
        seen.append(source.read_bytes())
        return snapshot_source(source, keys)

    monkeypatch.setattr("trimaran_cli.migration.directory.snapshot_source", read_source)
    with trimaran.open_node_blocking(data_dir=tmp_path / "plain", listen_client_urls="http://127.0.0.1:0") as node:
        fill(node)
        source = ("--endpoints", node.client_urls[0])
        cli("snapshot", "save", file, *source, *with_key)
        cli("snapshot", "save", plain, *source)
        cli("migrate", *source, "--data-dir", target / "migrated", "--stop-command", "true", *flags(key_file))
    assert seen, "the migration's temporary snapshot was not inspected"
    assert not any(SECRET in data for data in seen)

    assert cli("snapshot", "status", file, *with_key).stdout == cli("snapshot", "status", plain).stdout
    assert "--encryption-key-file" in cli("snapshot", "status", file, exit_code=1).stderr
    assert "not in" in cli("snapshot", "status", file, "--encryption-key-file", other, exit_code=1).stderr
    assert "is not encrypted" in cli("snapshot", "status", plain, *with_key, exit_code=1).stderr
    cli("snapshot", "restore", file, "--data-dir", target / "restored", *with_key, *flags(key_file))
    assert not found_in(target)
    for name in ("migrated", "restored"):
        with trimaran.open_node_blocking(data_dir=target / name, **encrypted(key_file)) as node:
            assert node.get("private/name0").value == SECRET

    damaged = bytearray(file.read_bytes())
    damaged[200] ^= 1
    file.write_bytes(damaged)
    refused = cli("snapshot", "restore", file, "--data-dir", target / "bad", *with_key, *flags(key_file), exit_code=1)
    assert "failed authentication" in refused.stderr
    assert not (target / "bad").exists()


def test_state_in_memory_is_refused_because_it_could_not_keep_the_keys_of_the_log(tmp_path, key_file):
    options = {"wrapper.encrypted": {"key_file": key_file}}
    with pytest.raises(PluginError, match="a log on disk and a state in memory"):
        trimaran.open_node_blocking(
            data_dir=tmp_path / "data",
            storage="memory",
            log_storage="segments",
            wrappers="encrypted",
            plugin_options=options,
        )

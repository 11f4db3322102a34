"""Encrypted members that share a PostgreSQL database."""

import re
import subprocess
from base64 import b64encode
from hashlib import sha256

import pytest

import trimaran
from tests.plugins.order.server import postgres_programs
from tests.plugins.storage.encrypted.keys import SECRET, add_key, cli, encrypted, flags
from trimaran.hooks.order import SharedLogError
from trimaran_cipher.key_file import read_key_file

pytestmark = pytest.mark.long

#: A log entry has a password hash in base64; a snapshot has it as it is.
PLAINTEXTS = (SECRET, b"private/name", b64encode(b"$argon"), b"$argon2")


class Database:
    def __init__(self, server, schema):
        self.server = server
        self.schema = schema

    def open(self, key_file=None, **settings):
        table = {"order.postgresql": {"dsn": self.server.dsn(), "schema": self.schema}}
        options = {"plugin_options": table} if key_file is None else encrypted(key_file, **table)
        return trimaran.open_node_blocking(order="postgresql", **options, **settings)

    def dump(self):
        command = [postgres_programs() / "pg_dump", "--data-only", "--schema", self.schema, self.server.dsn()]
        text = subprocess.run(command, check=True, capture_output=True, text=True).stdout
        return re.sub(r"\\(un)?restrict .*", "", text)  # random in each dump

    def found(self):
        dump = self.dump()
        return {text for text in PLAINTEXTS if text.hex() in dump or text.decode() in dump}

    def assert_refused(self, key_file, match):
        before = self.dump()
        with pytest.raises(SharedLogError, match=match):
            self.open(key_file)
        assert self.dump() == before


@pytest.fixture
def database(postgres, tmp_path):
    return Database(postgres, "s" + sha256(str(tmp_path).encode()).hexdigest()[:16])


def fill(node):
    node.put("private/name", SECRET)
    node.auth.user_add("alice", "password")


def test_plain_database_reveals_everything_and_is_refused(database, key_file):
    with database.open() as node:
        fill(node)
    assert database.found() == set(PLAINTEXTS[:3])
    database.assert_refused(key_file, "is not encrypted")


def test_dump_reveals_nothing_and_needs_the_key(database, key_file, tmp_path):
    with database.open(key_file) as one, database.open(key_file) as other:
        fill(one)
        lease = one.lease_grant(60).id
        assert other.lease_time_to_live(lease).exists  # asks the leader by a message
        one.maintenance.defragment()
        other.put("private/name2", SECRET)
    assert not database.found()
    add_key(tmp_path / "other.key")
    database.assert_refused(tmp_path / "other.key", "which is not in")
    database.assert_refused(None, "same --wrappers")


def test_rotation_in_the_documented_order(database, key_file, tmp_path):
    old, copy, stale = read_key_file(key_file).active.id, tmp_path / "copy.key", tmp_path / "stale.key"
    for file in (copy, stale):
        file.write_bytes(key_file.read_bytes())
    with database.open(key_file) as one, database.open(copy) as other:
        one.put("0", SECRET)
        new = add_key(key_file)
        copy.write_bytes(key_file.read_bytes())
        cli("encryption", "activate-key", key_file, new)
        one.put("1", SECRET)
        other.put("2", SECRET)
        with pytest.raises(SharedLogError, match=f"entry .* is encrypted with key {new}"):
            database.open(stale)
        cli("encryption", "activate-key", copy, new)
        other.maintenance.defragment()
        for file in (key_file, copy):
            cli("encryption", "remove-key", file, old)
        one.put("3", SECRET)
        with database.open(key_file) as third:
            assert [kv.value for kv in third.get_prefix("").kvs] == [SECRET] * 4


@pytest.mark.parametrize(
    "statement",
    [
        "UPDATE {s}.batches SET data = (SELECT data FROM {s}.batches ORDER BY last LIMIT 1), chain = -1, checksum = -1 RETURNING 1",
        "UPDATE {s}.snapshot_parts SET data = set_byte(data, 99, get_byte(data, 99) # 1) RETURNING 1",
    ],
)
def test_tampering_is_detected(database, key_file, statement):
    """The log's own checksums need no key, so they can be removed."""
    with database.open(key_file) as node:
        fill(node)
    assert database.server.sql(statement.format(s=database.schema))
    database.assert_refused(key_file, "failed authentication")


def test_snapshot_is_restored_into_an_encrypted_database(database, key_file, tmp_path):
    with trimaran.open_node_blocking(storage="memory", listen_client_urls="http://127.0.0.1:0") as node:
        fill(node)
        cli("snapshot", "save", tmp_path / "backup.db", "--endpoints", node.client_urls[0])
    options = ("--order-option", f"dsn={database.server.dsn()}", "--order-option", f"schema={database.schema}")
    cli("snapshot", "restore", tmp_path / "backup.db", "--order", "postgresql", *options, *flags(key_file))
    assert not database.found()
    with database.open(key_file) as node:
        assert node.get("private/name").value == SECRET


def test_reencrypt_moves_all_members_to_the_newest_active_key(database, key_file, tmp_path):
    old, copy = read_key_file(key_file).active.id, tmp_path / "copy.key"
    new = add_key(key_file)
    copy.write_bytes(key_file.read_bytes())
    with (
        database.open(copy, name="z", listen_client_urls="http://127.0.0.1:0") as server,
        database.open(key_file, name="b"),
        database.open(copy, name="a"),
    ):
        server.put("k", SECRET)
        reencrypt = ("encryption", "reencrypt", "--endpoints", server.client_urls[0])
        cli("encryption", "activate-key", key_file, new)
        assert f"No member needs key {old}." in cli(*reencrypt).stdout
    cli("encryption", "remove-key", key_file, old)
    with database.open(key_file) as node:
        assert node.get("k").value == SECRET


def test_member_that_was_away_does_not_bring_the_old_key_back(database, key_file, tmp_path):
    old, new, stale = read_key_file(key_file).active.id, add_key(key_file), tmp_path / "stale.key"
    stale.write_bytes(key_file.read_bytes())
    with database.open(key_file) as node:
        cli("encryption", "activate-key", key_file, new)
        node.maintenance.defragment()
    cli("encryption", "remove-key", key_file, old)
    with database.open(stale) as returned:
        returned.put("1", SECRET)
        add_key(stale)  # the file is read again, and still has the old key active
        returned.put("2", SECRET)
    with database.open(key_file) as node:
        assert [kv.value for kv in node.get_prefix("").kvs] == [SECRET] * 2


def test_another_clusters_key_file_does_not_stop_the_other_members(database, key_file, tmp_path):
    copy, foreign = tmp_path / "copy.key", tmp_path / "foreign.key"
    copy.write_bytes(key_file.read_bytes())
    add_key(foreign)
    with database.open(key_file) as one, database.open(copy) as other:
        copy.write_bytes(foreign.read_bytes())
        other.put("k", SECRET)
        assert one.get("k").value == SECRET

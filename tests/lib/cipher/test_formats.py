"""Sealed messages, streams, temporary files and the key file."""

import io
import os
import stat
from concurrent.futures import ThreadPoolExecutor
from random import Random

import pytest
from nacl import bindings

from tests.plugins.storage.encrypted.keys import activate_new_key, add_key, cli
from trimaran.disk.datadir import open_data_dir
from trimaran.hooks.storage import StorageCorruptError, StorageError
from trimaran_cipher.cipher import OVERHEAD_BYTES, new_key
from trimaran_cipher.files import BLOCK_BYTES, MAGIC, StreamEncoder, encrypt_temporary_file, open_stream
from trimaran_cipher.key_file import KeyFileError, read_key_file
from trimaran_cli.encryption import add_key as add_key_command
from trimaran_encrypted import Keyring
from trimaran_testing.recording import KeptLog


def test_messages_are_standard_xchacha20_poly1305_with_distinct_nonces():
    key = new_key()
    plaintexts = [os.urandom(size) for size in (0, 1, 15, 16, 17, 240, 241, 256, 70_000, 0)]
    contexts = [b"context\0%d" % number for number in range(len(plaintexts))]
    sealed = key.seal_all(contexts, plaintexts)
    assert len({message[5:29] for message in sealed}) == len(sealed)
    for context, plaintext, message in zip(contexts, plaintexts, sealed, strict=True):
        nonce, body = message[5:29], message[29:]
        assert bindings.crypto_aead_xchacha20poly1305_ietf_decrypt(body, context, nonce, key.secret) == plaintext
        assert key.unseal(context, message) == plaintext


def test_any_change_of_a_message_is_detected():
    key = new_key()
    sealed = key.seal(b"here", b"value")
    assert key.unseal(b"there", sealed) is None
    for at in range(len(sealed)):
        assert key.unseal(b"here", sealed[:at] + bytes([sealed[at] ^ 1]) + sealed[at + 1 :]) is None
        assert key.unseal(b"here", sealed[:at]) is None


def encode(key, data):
    encoder = StreamEncoder(key)
    return encoder.update(data[:100]) + encoder.update(data[100:]) + encoder.finish()


def decode(key, data):
    with open_stream(io.BytesIO(data), key, "the stream") as file:
        return file.read()


@pytest.mark.parametrize("size", [0, 1, BLOCK_BYTES - 1, BLOCK_BYTES, BLOCK_BYTES + 1, 3 * BLOCK_BYTES])
def test_stream_round_trip(size):
    key, data = new_key(), os.urandom(size)
    assert decode(key, encode(key, data)) == data


def test_truncated_reordered_and_spliced_streams_are_refused():
    key, data = new_key(), bytes(2 * BLOCK_BYTES + 5)
    good, other = encode(key, data), encode(key, data)
    first, second, third = (len(MAGIC) + 16 + number * (BLOCK_BYTES + OVERHEAD_BYTES) for number in range(3))
    for bad in (
        good[: len(MAGIC) + 3],
        good[:first],
        good[:third],
        good[:-1],
        good + b"x",
        good[:second] + good[third:],
        good[:first] + good[second:third] + good[first:second] + good[third:],
        good[:second] + other[second:],
    ):
        with pytest.raises(StorageCorruptError):
            decode(key, bad)


def test_temporary_file_does_not_grow_after_it_is_rewound():
    disk, data = io.BytesIO(), b"x" * (BLOCK_BYTES + 1)
    with encrypt_temporary_file(disk) as file:
        file.write(data)
        file.seek(0)
        stored = disk.getvalue()
        assert (file.read(), disk.getvalue()) == (data, stored)


def test_temporary_file_behaves_like_a_file_and_stores_no_plaintext():
    random, disk, model = Random(1), io.BytesIO(), io.BytesIO()
    with encrypt_temporary_file(disk) as file:
        for _ in range(300):
            at, size = random.randrange(9 * BLOCK_BYTES), random.choice([1, 500, BLOCK_BYTES + 7])
            assert file.seek(at) == model.seek(at)
            if random.random() < 0.3:
                data = b"plaintext" + random.randbytes(size)
                assert file.write(data) == model.write(data)
            else:
                assert file.read(size) == model.read(size)
            assert file.tell() == model.tell()
        assert file.seek(0, os.SEEK_END) == len(model.getvalue())
        assert len(disk.getvalue()) > 8 * BLOCK_BYTES
        assert b"plaintext" not in disk.getvalue()
    assert disk.closed


def test_key_commands(tmp_path):
    file = tmp_path / "data.key"
    first = add_key(file)
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    file.chmod(0o640)
    second = add_key(file)
    assert cli("encryption", "list-keys", file).stdout == f"{first} active\n{second} standby\n"
    assert "is active" in cli("encryption", "remove-key", file, first, exit_code=1).stderr
    assert "has no key 1234" in cli("encryption", "activate-key", file, "1234", exit_code=1).stderr
    cli("encryption", "activate-key", file, second)
    cli("encryption", "remove-key", file, first)
    assert cli("encryption", "list-keys", file).stdout == f"{second} active\n"
    assert stat.S_IMODE(file.stat().st_mode) == 0o640
    assert set(tmp_path.iterdir()) == {file, tmp_path / f"data.key.{first}.retired"}


def test_key_file_in_the_directory_of_an_open_store_can_be_changed(tmp_path):
    with open_data_dir(tmp_path):
        activate_new_key(tmp_path / "data.key")


def test_concurrent_commands_lose_no_key(tmp_path):
    file = tmp_path / "data.key"
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(add_key_command.callback, [file] * 24))
    assert len(read_key_file(file).keys) == 24
    assert list(tmp_path.iterdir()) == [file]


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("", "exactly one active key"),
        ("{secret}", "line 1: expected a role"),
        ("# note\n{secret} {id} {secret}", "line 2: the role must be"),
        ("active {id} AAAA{secret}", "32 bytes"),
        ("active 00000000 {secret}", "does not match its ID"),
        ("active {id} {secret}\nstandby {id} {secret}", "twice"),
    ],
)
def test_invalid_key_file_is_reported_without_its_secret(key_file, text, problem):
    _, key_id, secret = key_file.read_text().split()
    key_file.write_text(text.format(id=key_id, secret=secret))
    with pytest.raises(KeyFileError, match=problem) as raised:
        read_key_file(key_file)
    assert secret not in str(raised.value)


def test_keyring_follows_the_file_and_survives_an_invalid_one(key_file):
    log = KeptLog()
    keys, reader = Keyring(key_file, log), Keyring(key_file)
    first = keys.active()
    activate_new_key(key_file)
    second = keys.active()
    assert second.id != first.id
    assert reader.unseal(b"", second.seal(b"", b"new")) == b"new"
    key_file.write_text("half a line")
    assert keys.active().id == keys.active().id == second.id
    assert [event for event, _ in log.lines] == ["encryption_key_activated", "key_file_invalid"]
    with pytest.raises(StorageError):
        keys.reload()

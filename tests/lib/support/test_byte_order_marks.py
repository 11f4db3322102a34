"""Secrets and profiles in files that Windows has saved."""

import click
import pytest

from trimaran import ConfigError
from trimaran.hooks.transport import TransportError
from trimaran_cli.deployment.issued import recorded
from trimaran_cli.deployment.plan import ISSUED_FILE
from trimaran_cli.salvage.command import _password
from trimaran_host.shared.profile import read_profile
from trimaran_jwt.ed25519 import Ed25519
from trimaran_nacl.keys import read_key

wide = pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be"])
REFUSAL = ".* is not UTF-8: save the file as UTF-8"


def root_password(path):
    with path.open("rb") as file:
        return _password(file)


def test_the_mark_is_not_part_of_the_root_password(tmp_path):
    (tmp_path / "password").write_text("sécret\r\nmore", "utf-8-sig")
    assert root_password(tmp_path / "password") == "sécret".encode()


@wide
@pytest.mark.parametrize("text", ["secret", "secret\r\n", "пароль\n"])
def test_root_password_in_another_encoding_is_refused(tmp_path, text, encoding):
    (tmp_path / "password").write_text(text, encoding)
    with pytest.raises(click.UsageError, match=f"{tmp_path}/password{REFUSAL}"):
        root_password(tmp_path / "password")


def test_a_hexadecimal_key_may_follow_a_mark():
    assert Ed25519().public(f"{'ab' * 32}\r\n".encode("utf-8-sig")).identity == b"\xab" * 32


@wide
def test_link_key_in_another_encoding_is_refused(tmp_path, encoding):
    (tmp_path / "key").write_text("ab" * 32, encoding)
    with pytest.raises(TransportError, match=f"{tmp_path}/key{REFUSAL}"):
        read_key(tmp_path / "key")


@wide
def test_profile_in_another_encoding_is_refused(tmp_path, encoding):
    (tmp_path / "env").write_text("export ETCDCTL_ENDPOINTS=http://127.0.0.1:2379\n", encoding)
    with pytest.raises(ConfigError, match=f"{tmp_path}/env:1{REFUSAL}"):
        read_profile(f"profile://{tmp_path}")


@wide
def test_record_of_certificates_in_another_encoding_does_not_count_as_empty(tmp_path, encoding):
    path = tmp_path / ISSUED_FILE
    path.parent.mkdir(exist_ok=True)
    path.write_text("-----BEGIN CERTIFICATE-----\n", encoding)
    with pytest.raises(ValueError, match=f"{path}:1{REFUSAL}"):
        recorded(tmp_path)

"""Which server certificates a client trusts, and which key files it accepts."""

from __future__ import annotations

import datetime
import ssl
from pathlib import Path

import pytest
import trustme
from click.testing import CliRunner
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from trimaran_cli import main
from trimaran_client.remote.certificates import CertificateFiles, client_context

_PEM = serialization.Encoding.PEM


def shake_hands(client: ssl.SSLContext, folder: Path) -> None:
    """Connect to a server that presents server.pem. Raises ssl.SSLError as the client does."""
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(folder / "server.pem", folder / "server.key")
    to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = [
        client.wrap_bio(to_client, to_server, server_hostname="localhost"),
        server.wrap_bio(to_server, to_client, server_side=True),
    ]
    for end in [*ends, *ends]:
        try:
            end.do_handshake()
        except ssl.SSLWantReadError:
            pass


def test_chain_without_key_identifiers_is_accepted(tmp_path: Path) -> None:
    """etcd's Go client accepts it; Python 3.13 by default rejects it with "Missing Authority Key Identifier"."""
    today = datetime.datetime.now(datetime.UTC)
    keys = {name: ec.generate_private_key(ec.SECP256R1()) for name in ("ca", "server")}
    issuer = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "ca")])
    for name, extension in (
        ("ca", x509.BasicConstraints(ca=True, path_length=None)),
        ("server", x509.SubjectAlternativeName([x509.DNSName("localhost")])),
    ):
        certificate = (
            x509.CertificateBuilder()
            .subject_name(x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)]))
            .issuer_name(issuer)
            .public_key(keys[name].public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(today - datetime.timedelta(days=1))
            .not_valid_after(today + datetime.timedelta(days=1))
            .add_extension(extension, critical=False)
            .sign(keys["ca"], hashes.SHA256())
        )
        (tmp_path / f"{name}.pem").write_bytes(certificate.public_bytes(_PEM))
    (tmp_path / "server.key").write_bytes(
        keys["server"].private_bytes(_PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    )
    context = client_context(tmp_path / "ca.pem")
    shake_hands(context, tmp_path)
    assert not context.verify_flags & ssl.VERIFY_X509_STRICT


def test_intermediate_ca_can_be_trusted_without_its_root(tmp_path: Path) -> None:
    intermediate = trustme.CA().create_child_ca()
    issued = intermediate.issue_cert("localhost")
    issued.cert_chain_pems[0].write_to_path(tmp_path / "server.pem")
    issued.private_key_pem.write_to_path(tmp_path / "server.key")
    intermediate.cert_pem.write_to_path(tmp_path / "ca.pem")
    shake_hands(client_context(tmp_path / "ca.pem"), tmp_path)
    trustme.CA().cert_pem.write_to_path(tmp_path / "other.pem")
    with pytest.raises(ssl.SSLCertVerificationError):
        shake_hands(client_context(tmp_path / "other.pem"), tmp_path)


def test_encrypted_key_is_rejected_by_name_without_a_prompt(tmp_path: Path) -> None:
    issued = trustme.CA().issue_cert("ada@example.org")
    issued.cert_chain_pems[0].write_to_path(tmp_path / "client.pem")
    key = serialization.load_pem_private_key(issued.private_key_pem.bytes(), None)
    encrypted = serialization.BestAvailableEncryption(b"secret")
    (tmp_path / "client.key").write_bytes(
        key.private_bytes(_PEM, serialization.PrivateFormat.TraditionalOpenSSL, encrypted)
    )
    with pytest.raises(ValueError, match=r"key_file .*client\.key is encrypted"):
        client_context(cert_file=tmp_path / "client.pem", key_file=tmp_path / "client.key")
    words = [
        "--endpoints",
        "https://127.0.0.1:1",
        "--cert",
        str(tmp_path / "client.pem"),
        "--key",
        str(tmp_path / "client.key"),
    ]
    result = CliRunner().invoke(main, [*words, "get", "x"])
    assert "client.key is encrypted" in result.output
    assert result.exit_code == 128


def test_renewed_files_are_used_once_they_are_complete(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def issue(authority: trustme.CA) -> None:
        server = authority.issue_cert("localhost")
        server.cert_chain_pems[0].write_to_path(tmp_path / "server.pem")
        server.private_key_pem.write_to_path(tmp_path / "server.key")

    old, new = trustme.CA(), trustme.CA()
    old.cert_pem.write_to_path(tmp_path / "ca.pem")
    monkeypatch.chdir(tmp_path)
    files = CertificateFiles("ca.pem")
    first = files.context()
    monkeypatch.chdir("/")
    assert files.context() is first

    issue(old)
    for replace in ((tmp_path / "ca.pem").unlink, (tmp_path / "ca.pem").touch):
        replace()
        shake_hands(files.context(), tmp_path)

    issue(new)
    with pytest.raises(ssl.SSLCertVerificationError):
        shake_hands(files.context(), tmp_path)
    new.cert_pem.write_to_path(tmp_path / "ca.pem")
    shake_hands(files.context(), tmp_path)

"""Self-signed certificates that a member generates: etcd's --auto-tls and --peer-auto-tls.

They encrypt but do not authenticate: no CA has signed them. They are stored where etcd has them, in `fixtures` in the
data directory, so `--cacert DATA-DIR/fixtures/client/cert.pem` makes a client trust this member's. One that is
expired or damaged is replaced at the next start.
Source: etcd server/embed/config.go, client/pkg/transport/listener.go (behaviour).
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from trimaran.disk.datadir import make_dirs
from trimaran.disk.fsync import replace_file
from trimaran.file_status import exists
from trimaran.hooks.frontend import TlsFiles
from trimaran.hooks.storage import StorageError
from trimaran.hooks.transport import PeerTlsFiles

if TYPE_CHECKING:
    from cryptography import x509

    from trimaran.runtime.base.config import NodeConfig


def add_certificates(config: NodeConfig) -> NodeConfig:
    """The configuration, with self-signed certificates added if it asks for them and names none.

    Raises StorageError.
    """
    years = config.self_signed_cert_validity
    if config.auto_tls and not config.client_tls.cert_file:
        files = _files(config.data_dir, "client", config.listen_client_urls, years)
        config = replace(config, client_tls=TlsFiles(*files))
    if config.peer_auto_tls and not config.peer_tls.cert_file:
        files = _files(config.data_dir, "peer", config.listen_peer_urls, years)
        config = replace(config, peer_tls=PeerTlsFiles(*files, self_signed=True))
    return config


def _files(data_dir: Path, side: str, urls: Sequence[str], years: int) -> tuple[str, str]:
    folder = data_dir.absolute() / "fixtures" / side
    cert, key = folder / "cert.pem", folder / "key.pem"
    try:
        if not (exists(cert) and exists(key) and _is_valid(cert.read_bytes(), key.read_bytes())):
            make_dirs(folder)
            cert_pem, key_pem = make_certificate([urlsplit(url).hostname or "localhost" for url in urls or [""]], years)
            replace_file(key, key_pem)
            replace_file(cert, cert_pem)
    except (OSError, ValueError) as error:
        raise StorageError(f"the self-signed certificate cannot be written to {folder}: {error}") from error
    return str(cert), str(key)


def _is_valid(cert_pem: bytes, key_pem: bytes) -> bool:
    """A power failure may have left the files of an earlier release empty, or a new key beside the old certificate."""
    from cryptography import x509
    from cryptography.hazmat.primitives.serialization import load_pem_private_key

    try:
        certificate, key = x509.load_pem_x509_certificate(cert_pem), load_pem_private_key(key_pem, None)
    except ValueError:
        return False
    return certificate.not_valid_after_utc > datetime.now(UTC) and certificate.public_key() == key.public_key()


def make_certificate(hosts: Sequence[str], years: int) -> tuple[bytes, bytes]:
    """A self-signed certificate for these names and addresses, and its key, both as PEM."""
    from cryptography import x509
    from cryptography.hazmat.primitives import hashes, serialization
    from cryptography.hazmat.primitives.asymmetric import ec
    from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, "trimaran")])
    now = datetime.now(UTC)
    usages = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now)
        .not_valid_after(now + timedelta(days=365 * years))
        .add_extension(x509.SubjectAlternativeName([_general_name(host) for host in dict.fromkeys(hosts)]), False)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), False)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), True)
        .add_extension(x509.ExtendedKeyUsage(usages), False)
        .sign(key, hashes.SHA256())
    )
    private = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return certificate.public_bytes(serialization.Encoding.PEM), private


def _general_name(host: str) -> x509.GeneralName:
    from cryptography import x509

    try:
        return x509.IPAddress(ip_address(host))
    except ValueError:
        return x509.DNSName(host)

"""Certificate files for tests, issued by a test authority."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from pathlib import Path

import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from trimaran.hooks.transport import PeerTlsFiles


def write_authority(authority: trustme.CA, path: Path) -> str:
    authority.cert_pem.write_to_path(path)
    return str(path)


def write_pair(certificate: trustme.LeafCert, stem: Path) -> tuple[str, str]:
    """The paths of the certificate and its key."""
    pem, key = stem.with_suffix(".pem"), stem.with_suffix(".key")
    pem.write_bytes(b"".join(blob.bytes() for blob in certificate.cert_chain_pems))
    certificate.private_key_pem.write_to_path(key)
    return str(pem), str(key)


def member_files(folder: Path, authority: trustme.CA, *names: str, common_name: str | None = None) -> PeerTlsFiles:
    """A member's files, with a certificate for the names, in a separate folder."""
    folder.mkdir(parents=True, exist_ok=True)
    trusted = write_authority(authority, folder / "ca.pem")
    pem, key = write_pair(authority.issue_cert(*names, common_name=common_name), folder / "member")
    return PeerTlsFiles(pem, key, trusted, client_cert_auth=True)


class NamesakeAuthority:
    """Issues what trustme cannot. All instances have the same name, and no certificate has key identifiers."""

    def __init__(self) -> None:
        self._key = ec.generate_private_key(ec.SECP256R1())
        self.pem = self._sign(self._key, ("authority",), x509.BasicConstraints(ca=True, path_length=None))

    def issue(self, *common_names: str, extension: x509.ExtensionType | None = None) -> trustme.LeafCert:
        key = ec.generate_private_key(ec.SECP256R1())
        pem = self._sign(key, common_names, extension or x509.BasicConstraints(ca=False, path_length=None))
        form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        return trustme.LeafCert(key.private_bytes(*form), pem, [])

    def _sign(self, key: ec.EllipticCurvePrivateKey, names: tuple[str, ...], extension: x509.ExtensionType) -> bytes:
        def name(*values: str) -> x509.Name:
            return x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, value) for value in values])

        now, day = datetime.now(UTC), timedelta(days=1)
        builder = x509.CertificateBuilder(
            name("authority"), name(*names), key.public_key(), x509.random_serial_number(), now - day, now + day
        )
        certificate = builder.add_extension(extension, critical=False).sign(self._key, hashes.SHA256())
        return certificate.public_bytes(serialization.Encoding.PEM)


def write_revoked(path: Path, authority: trustme.CA, *serials: int) -> None:
    now = datetime.now(UTC)
    entries = [x509.RevokedCertificateBuilder(serial, now).build() for serial in serials]
    builder = x509.CertificateRevocationListBuilder(authority._certificate.subject, now, now, [], entries)
    path.write_bytes(builder.sign(authority._private_key, hashes.SHA256()).public_bytes(serialization.Encoding.DER))

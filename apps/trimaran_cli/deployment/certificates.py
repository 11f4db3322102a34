"""A certificate authority for one cluster.

The certificates have the extensions that strict verification requires, which is Python's default since 3.13.
Source: RFC 5280, section 4.2.1.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from typing import Final, NamedTuple

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

CA_DAYS: Final = 3650
#: macOS refuses server certificates that are valid for more than 825 days.
CERTIFICATE_DAYS: Final = 730
SERVER: Final = ExtendedKeyUsageOID.SERVER_AUTH
CLIENT: Final = ExtendedKeyUsageOID.CLIENT_AUTH
#: For machines whose clocks are behind.
BACKDATED: Final = timedelta(days=1)
_PEM: Final = serialization.Encoding.PEM
_SigningKey = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey


class Credential(NamedTuple):
    """A certificate and its key, both in PEM."""

    certificate: str
    key: str


class Authority:
    def __init__(self, own: Credential) -> None:
        """Raises ValueError, or TypeError for an encrypted key."""
        self.own = own
        self.certificate = x509.load_pem_x509_certificate(own.certificate.encode())
        key = serialization.load_pem_private_key(own.key.encode(), None)
        if not isinstance(key, _SigningKey) or key.public_key() != self.certificate.public_key():
            raise ValueError("the key is not the certificate's, or is neither an ECDSA nor an RSA key")
        self._key = key

    @classmethod
    def create(cls, name: str) -> Authority:
        key = ec.generate_private_key(ec.SECP256R1())
        builder = _begin(name, key, key, is_ca=True).issuer_name(_name(name))
        return cls(Credential(_signed(builder, key, CA_DAYS), _pem(key)))

    def issue(self, name: str, usages: Sequence[x509.ObjectIdentifier], hosts: Sequence[str] = ()) -> Credential:
        key = ec.generate_private_key(ec.SECP256R1())
        builder = _begin(name, key, self._key, is_ca=False).add_extension(x509.ExtendedKeyUsage(usages), False)
        if hosts:
            builder = builder.add_extension(
                x509.SubjectAlternativeName(map(_general_name, dict.fromkeys(hosts))), False
            )
        return Credential(
            _signed(builder.issuer_name(self.certificate.subject), self._key, CERTIFICATE_DAYS), _pem(key)
        )

    def has_issued(self, certificate: x509.Certificate) -> bool:
        try:
            certificate.verify_directly_issued_by(self.certificate)
        except (ValueError, TypeError, InvalidSignature):
            return False
        return True

    def has_signed(self, revoked: x509.CertificateRevocationList) -> bool:
        return revoked.is_signature_valid(self._key.public_key())

    def renew(self, old: x509.Certificate) -> str:
        """For the same key, so that only one file changes."""
        builder = x509.CertificateBuilder(old.issuer, old.subject, old.public_key(), extensions=list(old.extensions))
        return _signed(builder, self._key, CA_DAYS if old.subject == old.issuer else CERTIFICATE_DAYS)

    def revocation_list(self, serial_numbers: Iterable[int]) -> str:
        since = datetime.now(UTC) - BACKDATED
        revoked = [x509.RevokedCertificateBuilder(each, since).build() for each in sorted(serial_numbers)]
        builder = x509.CertificateRevocationListBuilder(self.certificate.subject, revoked_certificates=revoked)
        builder = builder.last_update(since).next_update(since + timedelta(days=CA_DAYS))
        return builder.sign(self._key, hashes.SHA256()).public_bytes(_PEM).decode()


def _begin(name: str, key: _SigningKey, issuers_key: _SigningKey, *, is_ca: bool) -> x509.CertificateBuilder:
    usage = x509.KeyUsage(
        digital_signature=True,
        key_cert_sign=is_ca,
        crl_sign=is_ca,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )
    return (
        x509.CertificateBuilder()
        .subject_name(_name(name))
        .public_key(key.public_key())
        .add_extension(x509.BasicConstraints(ca=is_ca, path_length=0 if is_ca else None), True)
        .add_extension(usage, True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(issuers_key.public_key()), False)
    )


def _signed(builder: x509.CertificateBuilder, issuers_key: _SigningKey, days: int) -> str:
    now = datetime.now(UTC)
    builder = builder.not_valid_before(now - BACKDATED).not_valid_after(now + timedelta(days=days))
    certificate = builder.serial_number(x509.random_serial_number()).sign(issuers_key, hashes.SHA256())
    return certificate.public_bytes(_PEM).decode()


def _pem(key: _SigningKey) -> str:
    return key.private_bytes(_PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()).decode()


def _name(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])


def is_valid_for(certificate: x509.Certificate, host: str) -> bool:
    """`host` is in lower case."""
    wanted = {
        str(_general_name(host).value) if host.isascii() else host.encode("idna").decode(),
        f"*.{host.partition('.')[2]}",
    }
    lists = (each.value for each in certificate.extensions if isinstance(each.value, x509.SubjectAlternativeName))
    return any(str(name.value).lower() in wanted for names in lists for name in names)


def _general_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_address(host))
    except ValueError:
        return x509.DNSName(host)

"""Finds the certificates in a cluster's directory, and keeps the record of all that were issued. It needs no CA.

Invariant: a certificate is in the record before it is handed out or replaced, so that all certificates of a name can be
revoked, wherever they are.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from cryptography import x509
from cryptography.x509.oid import NameOID

from trimaran.disk.listing import matching
from trimaran.file_status import exists, is_file
from trimaran_cli.deployment.certificates import CLIENT
from trimaran_cli.deployment.directory import read_text
from trimaran_cli.deployment.plan import ISSUED_FILE, ISSUED_FOLDER
from trimaran_support.text import NotTextError, text_of


def pem_blocks(path: Path, label: str) -> list[str]:
    return re.findall(f"-----BEGIN {label}-----[^-]+-----END {label}-----", read_text(path)) if is_file(path) else []


def certificates_in(path: Path) -> Iterator[tuple[str, x509.Certificate]]:
    """The file may also have a chain, other CAs or a key."""
    for text in pem_blocks(path, "CERTIFICATE"):
        with suppress(ValueError):
            yield text, x509.load_pem_x509_certificate(text.encode())


def lists_in(path: Path) -> list[tuple[str, x509.CertificateRevocationList]]:
    """Raises ValueError for a damaged file, whose revocations must not be dropped."""
    blocks = pem_blocks(path, "X509 CRL")
    if exists(path) and not blocks:
        raise ValueError(f"{path} has no revocation list: copy another member's file there")
    return [(text, x509.load_pem_x509_crl(text.encode())) for text in blocks]


def recorded(directory: Path) -> dict[str, x509.Certificate]:
    """By their text. Raises ValueError for a damaged record."""
    found = list(certificates_in(path := directory / ISSUED_FILE))
    try:
        text = text_of(path.read_bytes()) if exists(path) else ""
    except NotTextError as error:  # it would look empty, and its certificates could not be revoked
        raise ValueError(f"{path}:{error.line} {error}") from error
    if 4 * len(found) != text.count("-----"):
        raise ValueError(f"{path} has a damaged certificate: restore the file, or delete that entry")
    earlier = matching(directory / ISSUED_FOLDER, "*.crt")
    return dict(found + [each for file in earlier for each in certificates_in(file)])


def record_text(certificates: Iterable[str]) -> str:
    return "".join(dict.fromkeys(f"{each.strip()}\n" for each in certificates))


def holder_of(certificate: x509.Certificate) -> str | None:
    """The user or member that can connect with it. As in etcd, that is its last common name."""
    with suppress(x509.ExtensionNotFound):
        if CLIENT not in certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value:
            return None
    names = certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    return str(names[-1].value) if names and certificate.subject != certificate.issuer else None


def newest_by_holder(certificates: Iterable[x509.Certificate]) -> dict[str, x509.Certificate]:
    by_expiry = sorted(certificates, key=lambda each: each.not_valid_after_utc)
    return {name: each for each in by_expiry if (name := holder_of(each))}

"""Certificate files for tests, issued by a test authority."""

from __future__ import annotations

from pathlib import Path

import trustme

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

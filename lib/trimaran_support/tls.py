"""TLS of client and peer ports: reloads changed files, and checks certificates.

Owns the meaning of etcd's flags for revoked certificates and allowed names. Blocks, but only briefly: changed files are
read at the next connection. `trimaran_support.tls_files` makes contexts from files.
Source: etcd client/pkg/transport/listener.go (behaviour).
"""

from __future__ import annotations

import os
import re
import ssl
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from trimaran.clock import monotonic
from trimaran.hooks.log import Logger
from trimaran.hooks.transport import TransportError
from trimaran_support.certificate_names import names_of
from trimaran_support.tls_files import TlsFileError as TlsFileError
from trimaran_support.tls_files import TlsPipe, read_file, require_verified_chains
from trimaran_support.tls_files import load_authorities as load_authorities

if TYPE_CHECKING:
    from cryptography.x509 import CertificateRevocationList

T = TypeVar("T")

#: Identity, size and times of each file. If it differs, a file's content, owner or mode has changed.
_Stamp = tuple[tuple[int, ...] | None, ...]
#: Identifies a certificate: the values in its issuer's name, and its serial number.
_Issued = tuple[frozenset[str], int]
_ANY_ISSUER: frozenset[str] = frozenset()
_CHAINS_MAX = 20_000
#: The interval between attempts to load unchanged files that could not be used. An attempt takes milliseconds.
_RETRY_S = 1.0
#: OpenSSL's X509_V_ERR_CERT_SIGNATURE_FAILURE and X509_V_ERR_INVALID_PURPOSE. Both occur for some certificates that Go
#: accepts, and `ssl` has no callback that could accept them without turning verification off.
_BAD_SIGNATURE, _WRONG_PURPOSE = 7, 26
_PEM_CRL = re.compile(b"-----BEGIN X509 CRL-----.*?-----END X509 CRL-----", re.DOTALL)


class Renewed(Generic[T]):
    """An object made from files, and made again after one of them has changed.

    If changed files cannot be used, this is logged and the old object stays: a certificate and its key are rarely
    replaced at the same instant. They are tried again, because the cause may not be in the files: no free descriptor,
    or a network file system that is down.
    """

    def __init__(
        self,
        name: str,
        files: Sequence[str],
        make: Callable[[], T],
        log: Logger,
        fallback: Callable[[], T] | None = None,
    ) -> None:
        """`name` is the prefix of logged events. `fallback` is tried if changed files fail. Raises the errors of `make`."""
        self._fallback = fallback
        self._is_outdated = False
        self._name = name
        self._files = files
        self._make = make
        self._log = log
        self._stamp: _Stamp | None = self._stamp_now()
        self._made = make()
        self._failure = ""
        self._retry_at = 0.0

    def get(self) -> T:
        stamp = self._stamp_now()
        if stamp != self._stamp or (self._failure and monotonic() >= self._retry_at):
            self._is_outdated |= stamp != self._stamp
            self._stamp = stamp
            self._reload()
        return self._made

    def invalidate(self) -> None:
        """The next `get` makes the object again."""
        self._stamp = None

    def _reload(self) -> None:
        try:
            self._made = self._make()
        except (TlsFileError, TransportError) as error:
            if str(error) != self._failure:
                self._log.warning(f"{self._name}_unreadable", reason=str(error), using="the previous files")
            self._failure, self._retry_at = str(error), monotonic() + _RETRY_S
            if self._is_outdated and self._fallback is not None:
                with suppress(TlsFileError):  # the files have just been reported as unusable
                    self._made, self._is_outdated = self._fallback(), False
        else:
            self._failure = ""
            self._log.info(f"{self._name}_reloaded")

    def _stamp_now(self) -> _Stamp:
        return tuple(_stamp(path) for path in self._files if path)


def _stamp(path: str) -> tuple[int, ...] | None:
    try:
        status = os.stat(path)
    except OSError:
        return None
    return status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns


def warn_if_outside_validity(flag: str, path: str, log: Logger) -> None:
    """Log if the first certificate of a PEM file has expired, or is not valid yet. Raises TlsFileError."""
    if not path:
        return
    from cryptography import x509

    file = f"{flag} {path}"
    content = read_file(file, path)
    try:
        certificate = x509.load_pem_x509_certificate(content)
    except (ValueError, x509.InvalidVersion) as error:  # OpenSSL, which uses the file, accepts more
        log.info("certificate_dates_unknown", file=file, reason=str(error))
        return
    first, last, now = certificate.not_valid_before_utc, certificate.not_valid_after_utc, datetime.now(UTC)
    if now > last:
        advice = "replace it; no restart is needed"
        log.warning("certificate_expired", file=file, valid_until=last.isoformat(), next_step=advice)
    elif now < first:
        advice = "check the clocks of this machine and of the issuer"
        log.warning("certificate_not_yet_valid", file=file, valid_from=first.isoformat(), next_step=advice)


def read_revoked(flag: str, path: str) -> frozenset[int]:
    """The serial numbers in a revocation list (PEM or DER); none without a path. Raises TlsFileError.

    As in etcd, a list past its update time is still used; OpenSSL would refuse all certificates.
    """
    return frozenset(serial for _, serial in _read_revoked(flag, path))


def _read_revoked(flag: str, path: str) -> frozenset[_Issued]:
    if not path:
        return frozenset()
    from cryptography import x509

    content = read_file(f"{flag} {path}", path)
    try:
        if b"-----BEGIN" in content:
            lists = [x509.load_pem_x509_crl(block) for block in _PEM_CRL.findall(content)]
        else:
            lists = [x509.load_der_x509_crl(content)]
    except ValueError as error:
        raise TlsFileError(f"{flag} {path} cannot be read as PEM or DER: {error}") from error
    if not lists:
        raise TlsFileError(f"{flag} {path} has no revocation list (X509 CRL)")
    issuers = map(_issuer_of, lists)
    return frozenset(
        (issuer, each.serial_number) for issuer, revoked in zip(issuers, lists, strict=True) for each in revoked
    )


def _issuer_of(revoked: CertificateRevocationList) -> frozenset[str]:
    try:
        return _folded(str(each.value) for each in revoked.issuer)
    except ValueError:  # OpenSSL accepts more names, such as a T61String in Latin-1
        return _ANY_ISSUER


def _folded(values: Iterable[str]) -> frozenset[str]:
    """Names match regardless of case and extra spaces (RFC 5280, 7.1)."""
    return frozenset(" ".join(value.casefold().split()) for value in values)


def _issued(certificate: Mapping[str, Any]) -> _Issued:
    return _folded(value for name in certificate["issuer"] for _, value in name), int(certificate["serialNumber"], 16)


class Revocations:
    """The list in `--<side>-crl-file`, which is reloaded even while the other TLS files are unusable. Raises TlsFileError."""

    def __init__(self, side: str, path: str, log: Logger) -> None:
        if path:
            require_verified_chains()
        self._flag, self._path = f"--{side}-crl-file", path
        self._loads = 0
        self._list = Renewed(f"{side}_tls_files", [path], self._read, log)
        #: The CAs of recent certificates, least recent first, because a resumed session has no chain.
        self._chains: dict[_Issued, list[_Issued]] = {}

    def _read(self) -> tuple[frozenset[_Issued], frozenset[int]]:
        revoked = _read_revoked(self._flag, self._path)
        self._loads += 1
        return revoked, frozenset(serial for _, serial in revoked)

    def version(self) -> int:
        """Reload the file if it has changed. The result increases with each reload."""
        self._list.get()
        return self._loads

    def refusal(self, pipe: TlsPipe) -> str:
        """Why the other side is refused after its handshake, or "" if it is accepted."""
        if not self._path or not (certificate := pipe.certificate):
            return ""
        own, authorities = _issued(certificate), pipe.authorities
        known = self._chains.pop(own, None)
        chain = known if authorities is None else list(map(_issued, authorities))
        if chain is None:
            return self._revocation(own, []) or "it resumed a session whose CAs are no longer known"
        self._chains[own] = chain
        if len(self._chains) > _CHAINS_MAX:
            del self._chains[next(iter(self._chains))]
        return self._revocation(own, chain)

    def follow(self, pipe: TlsPipe) -> Callable[[], str] | None:
        """Call this as soon as `refusal` has accepted a connection. The result repeats that check; None without a list."""
        if not self._path or not (certificate := pipe.certificate):
            return None
        own = _issued(certificate)
        return partial(self._revocation, own, self._chains[own])

    def _revocation(self, own: _Issued, chain: list[_Issued]) -> str:
        revoked, serials = self._list.get()
        if own[1] in serials:
            return f"its certificate is revoked by {self._flag}"
        # The issuer must match too: a CA often has the same serial number as the first certificate that it issues.
        if any((issuer, serial) in revoked or (_ANY_ISSUER, serial) in revoked for issuer, serial in chain):
            return f"a CA of its certificate is revoked by {self._flag}"
        return ""


def is_revoked(certificate: Mapping[str, Any], revoked: Container[int]) -> bool:
    """`certificate` is the result of ssl's `getpeercert`."""
    return int(certificate.get("serialNumber", "0"), 16) in revoked


def describe_verification(error: ssl.SSLCertVerificationError, usages: str) -> str:
    """OpenSSL's reason, with advice where etcd might have accepted the certificate.

    `usages` names the extended key usages that the certificate needs.
    """
    advice = {
        _BAD_SIGNATURE: "; if two trusted CAs have the same name, OpenSSL, unlike etcd, tries only one of them unless "
        "the certificates have key identifiers: reissue them with key identifiers, or give the new CA another name",
        _WRONG_PURPOSE: f"; if it lists extended key usages, they must include {usages}; unlike etcd, OpenSSL does not "
        "accept anyExtendedKeyUsage instead, and also checks keyUsage (include digitalSignature) and nsCertType",
    }
    return error.verify_message + advice.get(error.verify_code, "")


def refusal(
    side: str,
    certificate: Mapping[str, Any],
    revoked: Container[int],
    allowed_cns: Sequence[str] | None,
    allowed_hostnames: Sequence[str] | None,
) -> str:
    """Why a verified certificate is refused, or "" if it is accepted.

    Depends on --<side>-crl-file, --<side>-cert-allowed-cn and --<side>-cert-allowed-hostname: None allows any name, an
    empty list none.
    """
    if is_revoked(certificate, revoked):
        return f"its certificate is revoked by --{side}-crl-file"
    names = names_of(certificate)
    if allowed_cns is not None and names.common_name not in allowed_cns:
        allowed = f"--{side}-cert-allowed-cn is {','.join(allowed_cns)!r}"
        return f"its certificate has the common name {names.common_name!r}, but {allowed}"
    if allowed_hostnames is not None and not any(map(names.cover, allowed_hostnames)):
        allowed = f"--{side}-cert-allowed-hostname is {','.join(allowed_hostnames)!r}"
        return f"its certificate is for {names}, but {allowed}"
    return ""

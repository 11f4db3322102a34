"""TLS of the client ports: makes a context from etcd's flags, and a new one when the files change.

Owns the meaning of the flags; the kernel reads the files. Versions and cipher suites have Go's names, as in etcd.
Source: etcd client/pkg/tlsutil (names), client/pkg/transport/listener.go (with a CA, client certificates are required).
"""

from __future__ import annotations

import re
import ssl
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import Final

from trimaran.hooks.frontend import TlsFiles
from trimaran.hooks.log import Logger
from trimaran_support.tls import Renewed, Revocations, describe_verification, refusal, warn_if_outside_validity
from trimaran_support.tls_files import TlsFileError, TlsPipe, require_verified_chains
from trimaran_support.tls_identity import TlsIdentity

VERSIONS: Final = {"TLS1.2": ssl.TLSVersion.TLSv1_2, "TLS1.3": ssl.TLSVersion.TLSv1_3}
#: Cipher suites of TLS 1.3, which are always enabled, as in Go.
_ALWAYS_ON: Final = ("TLS_AES_", "TLS_CHACHA20_")
#: Go's names of TLS 1.2 suites. OpenSSL may lack these; any other name that it does not know is a typo.
_GO_SUITE: Final = re.compile(
    r"TLS_(ECDHE_ECDSA|ECDHE_RSA|RSA)_WITH_(RC4_128_SHA|3DES_EDE_CBC_SHA|CHACHA20_POLY1305(_SHA256)?"
    r"|AES_128_(CBC_SHA|CBC_SHA256|GCM_SHA256)|AES_256_(CBC_SHA|GCM_SHA384))"
)
_FILES: Final = ("--cert-file", "--key-file", "--trusted-ca-file")
#: Explanations of OpenSSL errors, by the suffix of `SSLError.reason`.
_FAILURES: Final = {
    "CERTIFICATE_EXPIRED": "the client reports that our --cert-file has expired: renew it",
    "UNKNOWN_CA": "the client does not trust the CA that signed our --cert-file: give it that CA's certificate",
    "BAD_CERTIFICATE": "the client rejected our --cert-file: check that it covers the name or address the client uses",
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": "the client sent no certificate; "
    "--client-cert-auth and --trusted-ca-file require one",
    "NO_SHARED_CIPHER": "the client offers no cipher suite that --cipher-suites allows for the key type of --cert-file",
    "UNSUPPORTED_PROTOCOL": "the client offers no TLS version that --tls-min-version, --tls-max-version and "
    "--cipher-suites allow",
    "HTTP_REQUEST": "the client sent plain HTTP: its URL must start with https://",
}


@dataclass(frozen=True, slots=True)
class TlsRules:
    """Rules for accepting clients. Each field is the etcd flag with its name."""

    client_crl_file: str = ""
    client_cert_allowed_hostname: Sequence[str] = ()
    client_cert_allowed_cn: Sequence[str] = ()
    tls_min_version: str = ""
    tls_max_version: str = ""
    cipher_suites: Sequence[str] = ()


class _Context(Renewed[ssl.SSLContext]):
    """Also replaced when a client's CA expires, because a resumed session has no chain whose dates could be checked."""

    expires_at = inf

    def get(self) -> ssl.SSLContext:
        if time.time() > self.expires_at:
            self.expires_at = inf
            self.invalidate()
        return super().get()


class ClientPipe(TlsPipe):
    """The TLS of one client's connection."""

    __slots__ = ("_context", "_revoked", "_rules", "revocation")

    def __init__(self, context: _Context, rules: TlsRules, revoked: Revocations) -> None:
        super().__init__(context.get())
        self._context = context
        self._rules = rules
        self._revoked = revoked
        #: Returns why an accepted client has been revoked since, or "". None without a revocation list.
        self.revocation: Callable[[], str] | None = None

    @property
    def has_withheld_certificate(self) -> bool:
        """Whether the client was asked for a certificate, and has sent none."""
        return self._object.context.verify_mode != ssl.CERT_NONE and not self.certificate

    def refusal(self) -> str:
        """Why the client is refused after the handshake, or "" if it is accepted."""
        rules, certificate = self._rules, self.certificate
        reason = self._revoked.refusal(self)
        if certificate and self._object.session_reused:
            if time.time() > ssl.cert_time_to_seconds(certificate["notAfter"]):  # only a full handshake checks dates
                reason = "it resumed a session whose certificate has expired"
            if reason:  # a new context accepts no earlier session, so the client can present a new certificate
                self._context.invalidate()
        for authority in self.authorities or ():
            self._context.expires_at = min(self._context.expires_at, ssl.cert_time_to_seconds(authority["notAfter"]))
        allowed = rules.client_cert_allowed_cn or None, rules.client_cert_allowed_hostname or None
        if reason := reason or refusal("client", certificate, (), *allowed):
            self.take_output()  # its session ticket, with which it could cause a new context again and again
            self.ready = False
        else:
            self.revocation = self._revoked.follow(self)
        return reason


def describe_tls_error(failure: ssl.SSLError) -> str:
    if isinstance(failure, ssl.SSLCertVerificationError):
        return f"its certificate was not verified by --trusted-ca-file: {describe_verification(failure, 'clientAuth')}"
    reason = failure.reason or str(failure)
    return next((text for end, text in _FAILURES.items() if reason.endswith(end)), reason)


class ClientTls:
    """Creates the TLS object for each new connection. Raises TlsFileError."""

    __slots__ = ("_context", "_revoked", "_rules")

    def __init__(self, files: TlsFiles, rules: TlsRules, protocols: list[str], log: Logger) -> None:
        self._rules = rules
        self._revoked = Revocations("client", rules.client_crl_file, log)
        paths = (files.cert_file, files.key_file, files.trusted_ca_file)
        make = partial(_make, TlsIdentity(ssl.PROTOCOL_TLS_SERVER, _FILES, paths), files, rules, protocols, log)
        self._context = _Context("client_tls_files", paths, make, log, partial(make, with_last_pair=True))

    @property
    def revocations(self) -> Revocations | None:
        return self._revoked if self._rules.client_crl_file else None

    def layer(self) -> ClientPipe:
        return ClientPipe(self._context, self._rules, self._revoked)


def _make(
    identity: TlsIdentity,
    files: TlsFiles,
    rules: TlsRules,
    protocols: list[str],
    log: Logger,
    *,
    with_last_pair: bool = False,
) -> ssl.SSLContext:
    context = identity.context(with_last_pair=with_last_pair)
    context.minimum_version = _version("--tls-min-version", rules.tls_min_version or "TLS1.2")
    if rules.tls_max_version:
        context.maximum_version = _version("--tls-max-version", rules.tls_max_version)
        if context.maximum_version < context.minimum_version:
            raise TlsFileError("--tls-max-version is below --tls-min-version")
    if rules.cipher_suites:
        _choose_ciphers(context, rules.cipher_suites, log)
    context.options |= ssl.OP_NO_RENEGOTIATION | ssl.OP_NO_COMPRESSION
    context.set_alpn_protocols(protocols)
    if files.trusted_ca_file or files.client_cert_auth:
        require_verified_chains()
        if files.client_cert_optional and (rules.client_cert_allowed_hostname or rules.client_cert_allowed_cn):
            raise TlsFileError(
                "--client-cert-optional cannot be combined with --client-cert-allowed-cn or --client-cert-allowed-hostname, "
                "because a client without a certificate has no name to check"
            )
        context.verify_mode = ssl.CERT_OPTIONAL if files.client_cert_optional else ssl.CERT_REQUIRED
        # OpenSSL's two tickets take a quarter of such a handshake. Without any, a client that uses Nagle's algorithm
        # would wait for a delayed ACK before its first request.
        context.num_tickets = 1
    elif rules.client_crl_file or rules.client_cert_allowed_hostname or rules.client_cert_allowed_cn:
        raise TlsFileError(
            "--client-crl-file, --client-cert-allowed-hostname and --client-cert-allowed-cn need --trusted-ca-file"
        )
    if not with_last_pair:
        warn_if_outside_validity("--cert-file", files.cert_file, log)
    return context


def _version(flag: str, name: str) -> ssl.TLSVersion:
    if name not in VERSIONS:
        raise TlsFileError(f"{flag} is {name!r}; expected one of {', '.join(VERSIONS)}")
    return VERSIONS[name]


def _choose_ciphers(context: ssl.SSLContext, suites: Sequence[str], log: Logger) -> None:
    """Never leaves OpenSSL's default suites enabled: as in Go, a list without a TLS 1.2 suite disables TLS 1.2."""
    listed = [suite for suite in suites if not suite.startswith(_ALWAYS_ON)]
    usable = [suite for suite in listed if _is_available(suite)]
    skipped = ",".join(suite for suite in listed if suite not in usable)
    if usable:
        context.set_ciphers(":".join(map(_openssl_name, usable)))
    elif len(listed) < len(suites) and context.maximum_version != ssl.TLSVersion.TLSv1_2:
        context.minimum_version = ssl.TLSVersion.TLSv1_3
    else:
        raise TlsFileError(f"--cipher-suites {','.join(suites)} names no TLS 1.2 suite that this OpenSSL supports")
    if skipped:
        log.warning("cipher_suites_skipped", suites=skipped, reason="this OpenSSL does not support them")


def _is_available(suite: str) -> bool:
    """Raises TlsFileError for an unknown name."""
    trial, name = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), _openssl_name(suite)
    try:
        trial.set_ciphers(name)
    except ssl.SSLError:
        found = False
    else:  # a truncated Go name can be OpenSSL's name for a whole group, such as AES128
        found = not suite.startswith("TLS_") or any(cipher["name"] == name for cipher in trial.get_ciphers())
    if not found and not _GO_SUITE.fullmatch(suite):
        raise TlsFileError(f"--cipher-suites names {suite!r}, which neither Go nor this OpenSSL knows")
    return found


def _openssl_name(suite: str) -> str:
    """OpenSSL's name: ECDHE-RSA-AES128-GCM-SHA256 for TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256."""
    name = suite.removeprefix("TLS_").replace("_WITH_", "_").replace("AES_", "AES").replace("_CBC", "")
    return name.replace("POLY1305_SHA256", "POLY1305").removeprefix("RSA_").replace("_", "-")

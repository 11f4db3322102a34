"""Makes TLS contexts from the PEM files of `--peer-*`.

Owns the TLS requirements for both sides. Only TLS 1.3, because the other side is always trimaran, and no session
tickets, so that every handshake checks certificate and revocation list.
Source: etcd's --peer-* flags, whose names the errors use.
"""

from __future__ import annotations

import ssl
from functools import partial

from trimaran.hooks.log import Logger
from trimaran.hooks.transport import PeerTlsFiles, TransportError
from trimaran_support.revocable import RevocableLinks
from trimaran_support.tls import Renewed, Revocations, refusal, warn_if_outside_validity
from trimaran_support.tls_files import TlsFileError, TlsPipe
from trimaran_support.tls_identity import TlsIdentity


class Certificates:
    """The TLS contexts and rules from a member's files, for both sides of a connection.

    Attributes:
        demands: the accepting side requires a certificate. As in etcd, a trusted CA is enough for that.
        links: the open links, if there is a revocation list.
    """

    def __init__(self, files: PeerTlsFiles, *, listens: bool, log: Logger) -> None:
        """Raises TransportError for files that are missing, invalid or inconsistent."""
        _check(files, listens=listens)
        self.files = files
        self._log = log
        self.links = RevocableLinks(log)
        self.demands = files.client_cert_auth or bool(files.trusted_ca_file)
        pair, dialing_pair = _pairs(files)
        paths = (*pair[1:], *dialing_pair[1:], files.trusted_ca_file)
        self._serving = _identity(ssl.PROTOCOL_TLS_SERVER, files, pair)
        self._dialing = _identity(ssl.PROTOCOL_TLS_CLIENT, files, dialing_pair)
        try:
            self.revoked = Revocations("peer", files.crl_file, log)
            self._contexts = Renewed("peer_tls_files", paths, self._load, log, partial(self._load, with_last_pair=True))
        except TlsFileError as error:
            raise TransportError(str(error)) from error

    def serving(self) -> ssl.SSLContext:
        return self._contexts.get()[0]

    def dialing(self) -> ssl.SSLContext:
        return self._contexts.get()[1]

    def refusal(self, pipe: TlsPipe) -> str:
        """Why a verified certificate is refused, or "" if it is accepted."""
        allowed = _listed(self.files.allowed_cn), _listed(self.files.allowed_hostname)
        return self.revoked.refusal(pipe) or refusal("peer", pipe.certificate, (), *allowed)

    def _load(self, *, with_last_pair: bool = False) -> tuple[ssl.SSLContext, ssl.SSLContext]:
        serving = self._serving.context(with_last_pair=with_last_pair)
        serving.verify_mode = ssl.CERT_REQUIRED if self.demands else ssl.CERT_NONE
        serving.num_tickets = 0
        dialing = self._dialing.context(with_last_pair=with_last_pair)
        serving.minimum_version = dialing.minimum_version = ssl.TLSVersion.TLSv1_3
        dialing.hostname_checks_common_name = False
        if self.files.self_signed:
            dialing.check_hostname = False
            dialing.verify_mode = ssl.CERT_NONE
        if not with_last_pair:
            warn_if_outside_validity("--peer-cert-file", self.files.cert_file, self._log)
            warn_if_outside_validity("--peer-client-cert-file", self.files.client_cert_file, self._log)
        return serving, dialing


#: The prefix of the two flags `--<prefix>cert-file` and `--<prefix>key-file`, and their files.
_Pair = tuple[str, str, str]


def _pairs(files: PeerTlsFiles) -> tuple[_Pair, _Pair]:
    """The certificate for accepted connections, and the one for dialed connections."""
    serving = ("peer-", files.cert_file, files.key_file)
    return serving, (
        "peer-client-",
        files.client_cert_file,
        files.client_key_file,
    ) if files.client_cert_file else serving


def _check(files: PeerTlsFiles, *, listens: bool) -> None:
    for prefix, cert_file, key_file in (
        ("peer-", files.cert_file, files.key_file),
        ("peer-client-", files.client_cert_file, files.client_key_file),
    ):
        if bool(cert_file) != bool(key_file):
            raise TransportError(
                f"--{prefix}cert-file and --{prefix}key-file must be set together, but only one is set"
            )
    if listens and not files.cert_file:
        raise TransportError(
            "tls:// and https:// peer URLs need --peer-cert-file and --peer-key-file, or --peer-auto-tls; none is set"
        )
    if files.client_cert_auth and not files.trusted_ca_file:
        raise TransportError(
            "--peer-client-cert-auth needs --peer-trusted-ca-file: the CA that signs the members' certificates"
        )
    if files.allowed_cn and files.allowed_hostname:
        raise TransportError(
            "--peer-cert-allowed-cn and --peer-cert-allowed-hostname are mutually exclusive: set only one"
        )
    narrowed = files.allowed_cn or files.allowed_hostname or files.crl_file
    if narrowed and not files.trusted_ca_file:
        raise TransportError(
            "--peer-cert-allowed-cn, --peer-cert-allowed-hostname and --peer-crl-file restrict what "
            "--peer-trusted-ca-file allows, but it is not set"
        )


def _identity(protocol: int, files: PeerTlsFiles, pair: _Pair) -> TlsIdentity:
    prefix, cert_file, key_file = pair
    names = (f"--{prefix}cert-file", f"--{prefix}key-file", "--peer-trusted-ca-file")
    return TlsIdentity(protocol, names, (cert_file, key_file, files.trusted_ca_file))


def _listed(names: str) -> list[str] | None:
    """The comma-separated names; None if the setting is missing."""
    return [name.strip() for name in names.split(",") if name.strip()] if names else None

"""The TLS settings of a client: how the server is verified, and the client's own certificate."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import ssl

    from trimaran_support.tls_files import FilePath


def client_context(
    ca_file: FilePath | None = None,
    cert_file: FilePath | None = None,
    key_file: FilePath | None = None,
    *,
    verify: bool = True,
) -> ssl.SSLContext:
    """A context for TLS 1.2 and newer.

    Without `ca_file`, the system's CAs are trusted; `verify` False trusts any server. Raises ValueError with
    the name of a file that cannot be used.
    """
    import ssl  # only now, because it takes a command without TLS a tenth of its time

    from trimaran_support.tls_files import make_context

    if bool(cert_file) != bool(key_file):
        raise ValueError(f"a client certificate needs both files: cert_file={cert_file!r} and key_file={key_file!r}")
    names = ("cert_file", "key_file", "ca_file")
    context = make_context(ssl.PROTOCOL_TLS_CLIENT, names, (cert_file, key_file, ca_file))
    if not verify:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    if keys_file := os.environ.get("SSLKEYLOGFILE"):  # as in other Python clients: lets tools decrypt the traffic
        context.keylog_filename = keys_file
    return context


class CertificateFiles:
    """The arguments of `client_context`, for a client whose files are renewed while it runs."""

    def __init__(
        self,
        ca_file: FilePath | None = None,
        cert_file: FilePath | None = None,
        key_file: FilePath | None = None,
        *,
        verify: bool = True,
    ) -> None:
        # The program may change its working directory. Links are not resolved, because a renewal may replace them.
        self._files = [
            Path(os.path.expanduser(each)).absolute() if each else None for each in (ca_file, cert_file, key_file)
        ]
        self._verify = verify
        self._context: ssl.SSLContext | None = None
        self._contents: list[bytes | None] = []

    @property
    def is_default(self) -> bool:
        return self._verify and not any(self._files)

    def context(self) -> ssl.SSLContext:
        """For the files as they are now. Raises ValueError if they have never been usable.

        While they are being replaced, or after they were deleted, the last usable context stays.
        """
        contents = [_content(each) for each in self._files]
        if self._context is None or contents != self._contents:
            try:
                self._context = client_context(*self._files, verify=self._verify)
            except ValueError as error:
                if self._context is None:
                    raise
                from trimaran_client.process.log_relay import LOG  # a short command does without `logging`

                LOG.warning("the previous certificates stay in use: %s", error)
            self._contents = contents
        return self._context


def _content(path: Path | None) -> bytes | None:
    try:
        return path.read_bytes() if path else None
    except OSError:
        return None  # `client_context` reports it

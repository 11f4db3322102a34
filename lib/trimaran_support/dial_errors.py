"""Why a connection could not be opened."""

from __future__ import annotations

import ssl


class DialFailed(Exception):
    """Connecting failed. The message gives the reason, without the URL."""


def describe_error(error: OSError) -> str:
    """The system's error text without the number, or the TLS problem."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"TLS: cannot verify the server's certificate: {error.verify_message}"
    if isinstance(error, ssl.SSLError):
        if error.reason in ("WRONG_VERSION_NUMBER", "HTTP_REQUEST", "PACKET_LENGTH_TOO_LONG"):
            return f"TLS: {error.reason}: the URL says https, but the server may not be using TLS"
        return f"TLS: {(error.reason or str(error)).replace('_', ' ').lower()}"
    return (error.strerror or str(error) or type(error).__name__).lower()

"""Errors of calls that got no response: the request was not sent, or the connection was lost during the call.

Both have the code UNAVAILABLE; `retry_safe` tells them apart.
"""

from __future__ import annotations

import ssl

from trimaran.api.errors import ApiError, StatusCode


class _Unanswered(ApiError):
    code = StatusCode.UNAVAILABLE

    def __init__(self, url: str, reason: str) -> None:
        self.url = url
        self.reason = reason
        super().__init__(f"{url}: {reason}")

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.url, self.reason)


class NotSent(_Unanswered):
    """No server has processed the request: there was no connection, or the server rejected it unread."""

    retry_safe = True


class ConnectionLost(_Unanswered):
    """The connection was lost during the call: the request may have been applied."""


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

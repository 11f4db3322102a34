"""Errors of calls that got no response: the request was not sent, or the connection was lost during the call.

Both have the code UNAVAILABLE; `retry_safe` tells them apart. MixedClusters has it too, so that recipes wait it out.
StreamBroken keeps the code that gRPC gives it, INTERNAL.
"""

from __future__ import annotations

from trimaran.api.errors import ApiError, StatusCode, StatusError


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


class StreamBroken(StatusError):
    """The server reset the call with INTERNAL_ERROR, as a member does if it stalls. It may have been applied."""

    def __init__(self, text: str) -> None:
        super().__init__(StatusCode.INTERNAL, text)

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.text,)


class MixedClusters(ApiError):
    """The client's endpoints belong to different clusters. `retry_safe` is true unless a write was sent."""

    code = StatusCode.UNAVAILABLE
    text = "the endpoints belong to different clusters"

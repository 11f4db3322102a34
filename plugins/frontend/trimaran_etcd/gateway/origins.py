"""Which web pages may call the member.

Only requests with an Origin header are checked. Browsers send it with every POST, and only a POST reads or writes
keys. Other clients, probes and proxies do not add it, so they may use any name for the member.
Source: the Fetch Standard ("append a request Origin header"); Fetch Metadata Request Headers (Sec-Fetch-Site).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from ipaddress import ip_address
from typing import Final
from urllib.parse import urlsplit

ANY_ORIGIN: Final = "*"


class Origins:
    """`listed` are the origins in --cors. `names` are the member's host names, in lower case."""

    def __init__(self, listed: Iterable[str] = (), names: Iterable[str] = ()) -> None:
        self.listed = frozenset(map(_as_sent, listed))
        self._names = frozenset(names)

    def refusal(self, headers: Mapping[str, str], host: str) -> str:
        """Why a request is refused; "" if it is allowed."""
        origin = headers.get("origin")
        if origin is None or origin in self.listed or ANY_ORIGIN in self.listed:
            return ""
        if is_own(headers, host) and not self._may_be_rebound(origin):
            return ""
        if origin == "null":  # any page can have this origin, so do not suggest listing it
            return "requests from a page without an origin, such as a local file, are not allowed: serve it over HTTP"
        return f"requests from the origin {origin!r} are not allowed: if you trust that site, add it to --cors"

    def _may_be_rebound(self, origin: str) -> bool:
        """Whether a foreign page may have pointed its own name to the member (DNS rebinding). With TLS, it cannot."""
        if not origin.lower().startswith("http://"):
            return False
        name = host_name(origin)
        is_local = name == "localhost" or name.endswith(".localhost")  # RFC 6761 6.3
        return not (is_local or name in self._names or _is_address(name))


def _as_sent(origin: str) -> str:
    """Browsers send an origin in lower case, without a path, and without its scheme's default port."""
    origin = origin.lower().removesuffix("/")
    return origin.removesuffix(":443" if origin.startswith("https://") else ":80")


def is_own(headers: Mapping[str, str], host: str) -> bool:
    """Whether a browser makes this call from a page of the same origin. Scripts cannot forge these headers."""
    if site := headers.get("sec-fetch-site"):
        return site == "same-origin"
    # Browsers send that header only to servers with https, and to their own machine.
    return bool(host) and headers.get("origin", "").partition("://")[2].lower() == host.lower()


def host_name(url: str) -> str:
    """In lower case, and without the port; "" if the URL is invalid."""
    try:
        return urlsplit(url).hostname or ""
    except ValueError:
        return ""


def _is_address(name: str) -> bool:
    try:
        ip_address(name)
    except ValueError:
        return False
    return True

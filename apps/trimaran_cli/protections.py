"""The settings that protect a member, and whether one value protects less than another that it overrides."""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Mapping
from typing import Any, Final

from trimaran.hooks.loader import GivenName


def is_plain(url: str) -> bool:
    """Whether a listener at `url` accepts unencrypted connections from the network."""
    return url.startswith(("http:", "tcp:"))


def _drops_encryption(used: Collection[str], overridden: Collection[str]) -> bool:
    return any(map(is_plain, used)) and not any(map(is_plain, overridden))


def _turns_off(used: Any, overridden: Any) -> bool:
    return bool(overridden) and not used


def _drops_items(used: Collection[Any], overridden: Collection[Any]) -> bool:
    """Whether `used` lacks an overridden item. An overridden plugin file is not loaded, so it is compared by path."""
    files = [each.source.location for each in used if isinstance(each, GivenName)]
    return any(item not in used and os.path.abspath(os.path.expanduser(str(item))) not in files for item in overridden)


#: By the keyword of a setting: whether the value in use protects less than the overridden one. Both are parsed.
WEAKENS: Final[Mapping[str, Callable[[Any, Any], bool]]] = {
    "listen_client_urls": _drops_encryption,
    "listen_client_http_urls": _drops_encryption,
    "listen_metrics_urls": _drops_encryption,
    "listen_peer_urls": _drops_encryption,
    "client_cert_auth": _turns_off,
    "client_cert_optional": lambda used, overridden: used and not overridden,
    "peer_client_cert_auth": _turns_off,
    **dict.fromkeys(("trusted_ca_file", "client_crl_file", "peer_trusted_ca_file", "peer_crl_file"), _turns_off),
    **dict.fromkeys(("client_cert_allowed_cn", "client_cert_allowed_hostname"), _turns_off),
    **dict.fromkeys(("peer_cert_allowed_cn", "peer_cert_allowed_hostname"), _turns_off),
    **dict.fromkeys(("tls_min_version", "cipher_suites", "host_whitelist"), _turns_off),
    **dict.fromkeys(("policy_file", "audit_log", "auth_stream_max_age"), _turns_off),
    "wrappers": _drops_items,
    "authorization": _drops_items,
    "admission": _drops_items,
    "observers": _drops_items,
    "plugin_option": _drops_items,
}

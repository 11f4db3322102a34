"""Finds listeners that do not use TLS although certificate settings suggest that they do.

Source: etcd server/embed/etcd.go (behaviour: a warning for each such client or peer URL, and none for metrics URLs).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import asdict
from typing import Any, Final

from trimaran.node import NodeConfig
from trimaran_parts.frontend_host.selection import selected_frontends

#: A transport with another scheme may use the certificates.
WITHOUT_TLS: Final = ("http:", "unix:", "tcp:", "nacl:")
_CLIENT_RULES: Final = ("client_crl_file", "client_cert_allowed_cn", "client_cert_allowed_hostname")
#: Fields of PeerTlsFiles whose flag is not --peer-FIELD.
_PEER_FLAGS: Final = {
    "allowed_cn": "cert_allowed_cn",
    "allowed_hostname": "cert_allowed_hostname",
    "self_signed": "auto_tls",
}


def ignored_certificates(config: NodeConfig) -> list[str]:
    """Describe the listeners that ignore their certificate settings, one line each."""
    frontend = config.plugin_options.get("frontend.etcd", {})
    client = asdict(config.client_tls) | {"auto_tls": config.auto_tls}
    client |= {name: frontend.get(name) for name in _CLIENT_RULES}
    peer = {f"peer_{_PEER_FLAGS.get(name, name)}": value for name, value in asdict(config.peer_tls).items()}
    peer["peer_auto_tls"] |= config.peer_auto_tls
    client_urls = [url for each in selected_frontends(config) for url in each.urls]
    client_urls += _urls(frontend.get("listen_client_http_urls"))
    return [*_lines("client", client_urls, client), *_lines("peer", config.listen_peer_urls, peer)]


def _urls(option: object) -> list[str]:
    """List the URLs in an option that has not been validated yet."""
    if isinstance(option, str):
        return [url.strip() for url in option.split(",")]
    return list(map(str, option)) if isinstance(option, list | tuple) else []


def _lines(side: str, urls: Iterable[str], settings: Mapping[str, Any]) -> list[str]:
    flags = ", ".join(f"--{name.replace('_', '-')}" for name, value in settings.items() if value)
    return [
        f"{flags} for the {side} URL {url}, which does not use TLS or check certificates: use https://"
        for url in urls
        if flags and url.startswith(WITHOUT_TLS)
    ]

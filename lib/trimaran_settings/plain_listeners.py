"""Finds listeners that do not use TLS although certificate settings suggest that they do.

If another listener of the same side has TLS, the plain one only gets a warning, as in etcd. Otherwise the settings
would protect nothing, and are refused.
Source: etcd server/embed/etcd.go (behaviour: a warning for each such client or peer URL, and none for metrics URLs).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import asdict
from typing import Any, Final

from trimaran.hooks.loader import Plugins
from trimaran.runtime.base.config import ConfigError, NodeConfig
from trimaran_server.plugins.frontends.selection import selected_frontends

#: A transport with another scheme may use the certificates.
WITHOUT_TLS: Final = ("http:", "unix:", "tcp:", "nacl:")
_CLIENT_RULES: Final = ("client_crl_file", "client_cert_allowed_cn", "client_cert_allowed_hostname")
#: Fields of PeerTlsFiles whose flag is not --peer-FIELD.
_PEER_FLAGS: Final = {
    "allowed_cn": "cert_allowed_cn",
    "allowed_hostname": "cert_allowed_hostname",
    "self_signed": "auto_tls",
}
#: These restrict who may connect. A member needs the other peer settings to dial members that have moved to TLS.
_PEER_RULES: Final = ("peer_client_cert_auth", "peer_cert_allowed_cn", "peer_cert_allowed_hostname")


def check_listeners(config: NodeConfig, plugins: Plugins) -> list[str]:
    """Describe the listeners that ignore their certificate settings, one line each. Raises ConfigError."""
    frontend = config.plugin_options.get("frontend.etcd", {})
    client = asdict(config.client_tls) | {"auto_tls": config.auto_tls}
    del client["client_cert_optional"]  # it refuses anonymous callers on a plain listener too
    client |= {name: frontend.get(name) for name in _CLIENT_RULES}
    peer = {f"peer_{_PEER_FLAGS.get(name, name)}": value for name, value in asdict(config.peer_tls).items()}
    peer["peer_auto_tls"] |= config.peer_auto_tls
    client_urls = [url for each in selected_frontends(config) for url in each.urls]
    client_urls += _urls(frontend.get("listen_client_http_urls"))
    if client_urls:  # metrics use the same certificates
        _require_tls("client", client_urls + _urls(frontend.get("listen_metrics_urls")), client)
    rules = {name: peer[name] for name in _PEER_RULES if peer[name]}
    if rules and plugins.order(config.order).open_consensus is not None:  # a shared log's members have no peer listener
        _require_tls("peer", config.listen_peer_urls, rules)
    return [*_lines("client", client_urls, client), *_lines("peer", config.listen_peer_urls, peer)]


def _urls(option: object) -> list[str]:
    """List the URLs in an option that has not been validated yet."""
    if isinstance(option, str):
        return [url.strip() for url in option.split(",") if url.strip()]
    return list(map(str, option)) if isinstance(option, list | tuple) else []


def _flags(settings: Mapping[str, Any]) -> str:
    return ", ".join(f"--{name.replace('_', '-')}" for name, value in settings.items() if value)


def _require_tls(side: str, urls: Sequence[str], settings: Mapping[str, Any]) -> None:
    flags = _flags(settings)
    if flags and urls and all(url.startswith(WITHOUT_TLS) for url in urls):
        raise ConfigError(
            f"{flags} would have no effect, because no {side} URL uses TLS ({', '.join(urls)}): "
            f"use https:// in --listen-{side}-urls, or remove these settings"
        )


def _lines(side: str, urls: Sequence[str], settings: Mapping[str, Any]) -> list[str]:
    flags = _flags(settings)
    return [
        f"{flags} for the {side} URL {url}, which does not use TLS or check certificates: use https://"
        for url in urls
        if flags and url.startswith(WITHOUT_TLS)
    ]

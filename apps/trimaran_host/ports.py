"""Lets a successor (succession.py) try its new listeners while the old host still holds its own."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from typing import Final

from trimaran.hooks.frontend import FrontendError
from trimaran.node import NodeConfig
from trimaran_etcd.listeners import open_listeners
from trimaran_host.shared.run_directory import RunDirectory

_FILE: Final = "ports"


def record_ports(run: RunDirectory, config: NodeConfig) -> None:
    ports = [_port(url) for url in (*_frontend_urls(config), *config.listen_peer_urls)]
    with suppress(OSError):  # an incomplete file counts as missing
        (run.path / _FILE).write_text(json.dumps(ports))


def check_new_ports(run: RunDirectory, config: NodeConfig) -> None:
    """Check that the ports which the running host does not hold can be bound. Raises FrontendError."""
    try:
        held = list(json.loads((run.path / _FILE).read_text()))
    except (OSError, ValueError, TypeError):
        return  # a port that is taken may be the running host's own
    urls = [url for url in (*_frontend_urls(config), *config.listen_peer_urls) if _port(url) not in held]
    for url in sorted({url.replace("s://", "://", 1) for url in urls if url.startswith(("http", "unix"))}):
        try:
            for listener in open_listeners([url]):
                listener.close()
        except FrontendError as error:  # its advice is only for client URLs
            raise FrontendError(f"cannot listen on {url}: {error.__cause__ or error}") from error


def _frontend_urls(config: NodeConfig) -> list[str]:
    urls = list(config.listen_client_urls)
    for name in ("listen_metrics_urls", "listen_client_http_urls"):
        value = config.plugin_options.get("frontend.etcd", {}).get(name, ())
        urls += value.split(",") if isinstance(value, str) else value
    return urls


def _port(url: str) -> str:
    """The URL's port or socket name. The host is ignored, because an address has many spellings."""
    return re.split("[:/]", url.rstrip("/"))[-1]

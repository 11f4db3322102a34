"""The plugin's entry point: makes options and listeners from the kernel's configuration."""

from __future__ import annotations

import pluggy

from trimaran.hooks.frontend import Frontend, FrontendError, FrontendOptions, FrontendPlugin, Served
from trimaran.hooks.log import Logger, QuietLog
from trimaran_etcd.frontend import EtcdFrontend
from trimaran_etcd.gateway.menu import with_menu
from trimaran_etcd.listeners import Listener, Serves, open_listeners
from trimaran_etcd.options import EtcdOptions
from trimaran_etcd.tracing import open_tracing

hookimpl = pluggy.HookimplMarker("trimaran")


@hookimpl
def trimaran_frontend() -> FrontendPlugin:
    return FrontendPlugin(
        "etcd",
        "etcd's API over gRPC and as JSON over HTTP, and health endpoints, on one port",
        open_frontend,
        EtcdOptions,
        check=check_frontend,
    )


def open_frontend(served: Served, options: FrontendOptions) -> Frontend:
    """Bind the listeners. Raises FrontendError, PagesError."""
    own, pages = _own(options), with_menu(options.pages)
    listeners = _open_all(options, own, served.log) + _open_health_socket(own.health_socket, served.log)
    try:
        tracing = open_tracing(own.tracing, served) if own.tracing.enable else None
    except BaseException:
        _close_all(listeners)
        raise
    for serves in (Serves.HTTP, Serves.METRICS):
        if urls := [listener.url for listener in listeners if listener.serves is serves]:
            served.log.info("listening", serves=serves.value, urls=urls)
    return EtcdFrontend(served, listeners, own, pages, tracing, advertised_urls=options.advertised_urls)


def check_frontend(options: FrontendOptions) -> None:
    """Check whether the addresses are free and the certificates are usable. Raises FrontendError."""
    _close_all(_open_all(options, _own(options), QuietLog()))  # warnings are logged when it is opened


def _own(options: FrontendOptions) -> EtcdOptions:
    return options.options if isinstance(options.options, EtcdOptions) else EtcdOptions()


def _open_all(options: FrontendOptions, own: EtcdOptions, log: Logger) -> list[Listener]:
    separate = own.listen_client_http_urls
    wanted = (
        (options.urls, Serves.GRPC if separate else Serves.ALL),
        (separate, Serves.HTTP),
        (own.listen_metrics_urls, Serves.METRICS),
    )
    opened: list[Listener] = []
    mode = int(own.unix_socket_mode, 8)
    try:
        for urls, serves in wanted:
            opened += open_listeners(urls, options.tls, serves=serves, rules=own.tls_rules, log=log, file_mode=mode)
    except BaseException:
        _close_all(opened)
        raise
    return opened


def _open_health_socket(path: str, log: Logger) -> list[Listener]:
    """The image always asks for one, also where the container has no writable place for it."""
    try:
        return open_listeners([f"unix://{path}"], serves=Serves.METRICS) if path else []
    except FrontendError as error:
        next_step = "make its directory writable, or change TRIMARAN_HEALTH_SOCKET"
        log.warning("health_socket_failed", path=path, reason=str(error.__cause__ or error), next_step=next_step)
        return []


def _close_all(listeners: list[Listener]) -> None:
    for listener in listeners:
        listener.close()

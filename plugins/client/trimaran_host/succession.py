"""Changes the terms of a store that stays open (trimaran_client/shared/terms.py).

A successor starts with `next.lock`, and checks its settings while the old host still serves. It then renames that file to
`host.lock`. A host of any release stops in order when its lock is replaced, and clients wait because the new one is locked.
"""

from __future__ import annotations

import logging
import os
import re
from contextlib import suppress
from dataclasses import replace
from typing import Final

import trio

from trimaran.disk.datadir import is_used
from trimaran.hooks.frontend import FrontendError
from trimaran.hooks.loader import Plugins
from trimaran.node import ConfigError, NodeConfig, check_plugins
from trimaran_client.embedded.opening import node_logger, prepare_backup
from trimaran_client.file_locks import is_locked
from trimaran_client.shared.run_directory import RunDirectory
from trimaran_client.shared.terms import Terms, read_terms, write_terms
from trimaran_etcd.listeners import open_listeners
from trimaran_host.sharing import POLL_S, wait_for_lock
from trimaran_settings.keywords import Resolved
from trimaran_settings.record import read_record
from trimaran_settings.selection import check_options

_LISTEN_URLS: Final = ("listen_client_urls", "listen_peer_urls")
_LOG: Final = logging.getLogger("trimaran")


async def succeed(run: RunDirectory, terms: Terms, resolved: Resolved) -> bool:
    """Wait until the old host has exited. False if the change is no longer due. Raises OSError, or a StartupError."""
    await _check(resolved, read_terms(run))
    with await wait_for_lock(run, run.join_lock):
        running = read_terms(run)
        has_host = is_locked(run.host_lock) and (run.is_served() or not run.read_failure())
        is_needed = has_host and (running.is_in_use(run) or not terms.may_succeed(running))
        if is_needed or running.is_server or terms.digest not in run.client_digests():
            return False
        old = run.open(run.host_lock)
        run.next_lock.replace(run.host_lock)
        write_terms(run, terms)
    _LOG.info("taking over: %s", "; ".join(map(str, terms.differences(running, ()))))
    with old:
        while not old.try_lock():  # noqa: ASYNC110  # a wait for flock cannot be cancelled
            await trio.sleep(POLL_S)
    return True


async def _check(resolved: Resolved, running: Terms) -> None:
    config, plugins, log = resolved.config, Plugins(), node_logger(resolved.values)
    check_options(config, plugins)
    named = [each for each in config.observers if isinstance(each, str)]
    await check_plugins(replace(config, observers=named), plugins, log)
    if is_used(config.data_dir) or config.order != "raft":  # so that nothing is restored yet
        await prepare_backup(config, plugins, log)
    _check_outputs(config, running)


def _check_outputs(config: NodeConfig, running: Terms) -> None:
    if os.path.isabs(audit := config.plugin_options.get("observer.audit", {}).get("file", "")):
        os.close(os.open(audit, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NONBLOCK, 0o600))
    for url in _new_addresses(config, running):
        try:
            for listener in open_listeners([url]):
                listener.close()
        except FrontendError as error:  # its advice is only for client URLs
            raise FrontendError(f"cannot listen on {url}: {error.__cause__ or error}") from error


def _new_addresses(config: NodeConfig, running: Terms) -> list[str]:
    """Those that the old host does not hold, as URLs without TLS. A port or a socket's name identifies one."""
    held = re.findall(r"([^:/']+)/?'", "".join(text for name, text in running.settings.items() if name in _LISTEN_URLS))
    record = None
    with suppress(ConfigError):  # this host will replace a damaged one
        record = read_record(config.data_dir)  # the terms lack the peer URLs that come from an initial cluster
    knows_peers = "listen_peer_urls" in running.settings or (record is not None and not record.has_network)
    peers = config.listen_peer_urls if knows_peers and not config.initial_cluster else ()
    urls = [url for url in (*config.listen_client_urls, *peers) if re.split("[:/]", url.rstrip("/"))[-1] not in held]
    if any(running.settings.get(name, "").startswith("<hash") for name in _LISTEN_URLS):
        urls = []
    for name in ("listen_metrics_urls", "listen_client_http_urls"):
        if f"frontend.etcd.{name}" not in running.settings:  # otherwise, only a hash of them is known
            value = config.plugin_options.get("frontend.etcd", {}).get(name, ())
            urls += value.split(",") if isinstance(value, str) else value
    return sorted({url.replace("s://", "://", 1) for url in urls if url.startswith(("http", "unix"))})

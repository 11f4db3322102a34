"""Changes the terms of a store that stays open (trimaran_client/shared/terms.py).

A successor starts with `next.lock`, and checks its settings while the old host still serves. It then renames that file to
`host.lock`. A host of any release stops in order when its lock is replaced, and clients wait because the new one is locked.
"""

from __future__ import annotations

import logging
from dataclasses import replace
from pathlib import Path
from typing import Final

import trio

from trimaran.hooks.loader import Plugins
from trimaran.node import NodeConfig, check_plugins
from trimaran_client.embedded.opening import LibraryLog
from trimaran_client.file_locks import is_locked
from trimaran_client.shared.run_directory import RunDirectory
from trimaran_client.shared.terms import Terms, read_terms, write_terms
from trimaran_etcd.listeners import open_listeners
from trimaran_host.sharing import POLL_S, wait_for_lock
from trimaran_settings.selection import check_options

_LOG: Final = logging.getLogger("trimaran")


async def succeed(run: RunDirectory, terms: Terms, config: NodeConfig) -> bool:
    """Wait until the old host has exited. False if the change is no longer due. Raises OSError, or a StartupError."""
    await _check(config, read_terms(run))
    with await wait_for_lock(run, run.join_lock):
        running = read_terms(run)
        is_needed = is_locked(run.host_lock) and (running.is_in_use(run) or not terms.may_succeed(running))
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


async def _check(config: NodeConfig, running: Terms) -> None:
    plugins = Plugins()
    check_options(config, plugins)
    named = [each for each in config.observers if isinstance(each, str)]
    await check_plugins(replace(config, observers=named), plugins, LibraryLog(_LOG, config.name))
    _check_outputs(config, running)


def _check_outputs(config: NodeConfig, running: Terms) -> None:
    audit = Path(config.plugin_options.get("observer.audit", {}).get("file", ""))
    if audit.is_absolute() and not audit.exists():
        audit.touch(0o600)
    for listener in open_listeners(_new_addresses(config, running)):
        listener.close()


def _new_addresses(config: NodeConfig, running: Terms) -> list[str]:
    """Those that the old host does not hold, as URLs without TLS."""
    held = "".join(running.settings.values())
    urls = [*config.listen_client_urls]
    for name in ("listen_metrics_urls", "listen_client_http_urls"):
        if f"frontend.etcd.{name}" not in running.settings:  # otherwise, only a hash of them is known
            value = config.plugin_options.get("frontend.etcd", {}).get(name, ())
            urls += value.split(",") if isinstance(value, str) else value
    new = [url for url in urls if url.rpartition(":")[2].rpartition("/")[2] not in held]
    return sorted({url.replace("s://", "://", 1) for url in new if url.startswith(("http", "unix"))})

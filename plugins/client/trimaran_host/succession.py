"""Changes the terms of a store that stays open (trimaran_host/shared/terms.py).

A successor starts with `next.lock`, and checks its settings while the old host still serves. It then renames that file to
`host.lock`. A host of any release stops in order when its lock is replaced, and clients wait because the new one is locked.
"""

from __future__ import annotations

import logging
import os
from dataclasses import replace
from typing import Final

import trio

from trimaran.disk.datadir import is_used
from trimaran.hooks.loader import Plugins
from trimaran.node import check_plugins
from trimaran_client.file_locks import is_locked
from trimaran_host.ports import check_new_ports
from trimaran_host.shared.run_directory import RunDirectory
from trimaran_host.shared.terms import Terms, read_terms, write_terms
from trimaran_host.sharing import POLL_S, wait_for_lock
from trimaran_host.starting.logs import node_logger
from trimaran_host.starting.sequence import prepare_backup
from trimaran_settings.keywords import Resolved
from trimaran_settings.selection import check_options

_LOG: Final = logging.getLogger("trimaran")


async def succeed(run: RunDirectory, terms: Terms, resolved: Resolved) -> bool:
    """Wait until the old host has exited. False if the change is no longer due. Raises OSError, or a StartupError."""
    await _check(run, resolved)
    with await wait_for_lock(run, run.join_lock):
        running = read_terms(run)
        has_host = is_locked(run.host_lock) and (run.is_served() or not run.read_failure())
        is_needed = has_host and (terms.must_wait_for(running, run) or not terms.may_succeed(running))
        if is_needed or running.is_server or not run.has_client_with(terms.digest):
            return False
        old = run.open(run.host_lock)
        write_terms(run, running)  # on a full disk, this fails while the old host still serves
        run.next_lock.replace(run.host_lock)
        write_terms(run, terms)
    _LOG.info("taking over: %s", "; ".join(map(str, terms.differences(running, ()))))
    with old:
        while not old.try_lock():  # noqa: ASYNC110  # a wait for flock cannot be cancelled
            await trio.sleep(POLL_S)
    return True


async def _check(run: RunDirectory, resolved: Resolved) -> None:
    config, plugins, log = resolved.config, Plugins(), node_logger(resolved.values)
    check_options(config, plugins)
    named = [each for each in config.observers if isinstance(each, str)]
    await check_plugins(replace(config, observers=named), plugins, log)
    if is_used(config.data_dir) or config.order != "raft":  # so that nothing is restored yet
        await prepare_backup(config, plugins, log)
    if os.path.isabs(audit := config.plugin_options.get("observer.audit", {}).get("file", "")):
        os.close(os.open(audit, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NONBLOCK, 0o600))
    check_new_ports(run, config, read_terms(run))

"""Replaces a running host by a *successor*, which changes the release or the settings of a store that stays open.

trimaran_host/shared/decision.py decides when that is due. A successor is launched with `next.lock`, and checks its
settings while the old host still serves. If a reload names a plugin that is not installed, for example, the successor
fails before it has stopped anything, and the clients keep their host.
"""

from __future__ import annotations

import logging
import os
from dataclasses import replace
from typing import Final

import trio

from trimaran.hooks.loader import Plugins
from trimaran.node import ConfigError, NodeConfig, check_plugins
from trimaran_host.ports import check_new_ports
from trimaran_host.shared.decision import Role, Step
from trimaran_host.shared.differences import differences
from trimaran_host.shared.participant import Participant
from trimaran_host.shared.run_directory import RunDirectory
from trimaran_host.shared.terms import Terms
from trimaran_host.sharing import POLL_S
from trimaran_host.starting.copies import places_of
from trimaran_host.starting.logs import node_logger
from trimaran_host.starting.sequence import backup_start, require_protected
from trimaran_settings.keywords import Resolved
from trimaran_settings.limits import Limits
from trimaran_settings.preflight import are_required
from trimaran_settings.protections import AUDIT_LOG, audit_file, forgotten_in, named
from trimaran_settings.record import with_recorded_limits
from trimaran_settings.selection import check_options

#: Other successors wait meanwhile.
_PROBE_S: Final = 10.0
_LOG: Final = logging.getLogger("trimaran")


async def succeed(successor: Participant, resolved: Resolved) -> bool:
    """Wait until the old host has exited. False if the change is no longer due. Raises OSError, or a StartupError."""
    running = successor.run.read_terms() or successor.terms
    facts = successor.run.observe()
    is_rescue = running == successor.terms or (facts.is_in_use and facts.needs_rescue_by(successor.terms))
    successor.tightens_limits = running != successor.terms and _tightens_limits(resolved)
    if is_rescue and successor.tightens_limits:  # the host's clients may rely on the history that it would drop
        _LOG.info("not taking over: this process has a smaller quota or retention than the host")
        return False
    if is_rescue and not await _reaches_backup(resolved.config):
        return False
    await _check(successor.run, running, successor.terms, resolved)
    if await successor.next_step(Role.SUCCESSOR, POLL_S) is not Step.SUCCEED:
        return False
    reason = "; ".join(map(str, differences(successor.terms, running)))
    _LOG.info("taking over: %s", reason or "the same settings, with other variables")
    with successor.take_lock() as old:
        while not old.try_lock():  # noqa: ASYNC110  # a wait for flock cannot be cancelled
            await trio.sleep(POLL_S)
    return True


def _tightens_limits(resolved: Resolved) -> bool:
    """Whether a host with these settings would have tighter limits than the recorded ones. Raises ConfigError."""
    in_force = with_recorded_limits(resolved.config, given=())
    own = with_recorded_limits(resolved.config, [*resolved.given, *forgotten_in(os.environ)])
    return Limits.of(own).is_tighter_than(Limits.of(in_force))


async def _reaches_backup(config: NodeConfig) -> bool:
    """Whether it could do better than a host with such terms, whose uploads fail (backup_failures.py)."""
    if not (url := places_of(config).backup):
        return False
    from trimaran_backup.errors import ArchiveError
    from trimaran_backup.places import check_writable

    try:
        with trio.fail_after(_PROBE_S):
            await trio.to_thread.run_sync(check_writable, url, config.data_dir, abandon_on_cancel=True)
    except (ArchiveError, trio.TooSlowError) as error:
        _LOG.info("not taking over: this process cannot write to the backup either: %r", error)
        return False
    return True


async def _check(run: RunDirectory, running: Terms, own: Terms, resolved: Resolved) -> None:
    config, plugins, log = resolved.config, Plugins(), node_logger(resolved.values)
    check_options(config, plugins)
    installed = [each for each in config.observers if isinstance(each, str)]
    await check_plugins(replace(config, observers=installed), plugins, log)
    # Only an open observer says whether it is required. It is opened beside the old host only if the answer matters.
    waived = run.observe().waived
    known = [AUDIT_LOG, *running.protections()]
    new = {name: each for name, each in named("observers", config.observers).items() if name not in known}
    if_optional = waived | {(own.digest, name) for name in new}
    outcomes = [(own.standing(running, each), own.gains(running, each)) for each in (waived, if_optional)]
    if outcomes[0] != outcomes[1]:
        flags = await are_required(list(new.values()), config, plugins, log)
        run.waive(own, [name for name, is_required in zip(new, flags, strict=True) if not is_required])
    await require_protected(config, plugins, log)
    if backup := backup_start(config, plugins, log):
        await backup.check()
    if os.path.isabs(audit := audit_file(config.plugin_options)):
        _check_audit_log(audit)
    check_new_ports(run, config)


def _check_audit_log(path: str) -> None:
    try:
        os.close(os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NONBLOCK, 0o600))
    except OSError as error:
        raise ConfigError(f"{AUDIT_LOG} cannot be opened: {error}") from error

"""`open_store`: turns a location into a client, of a remote cluster or of a directory that several processes share.

For a directory, the client is an ordinary remote one, on a Unix socket. Before it connects, its Attachment (attachment.py) makes
sure that a host is running, and starts one if necessary.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from dataclasses import replace
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Final, Unpack

import trimaran
from trimaran_client.data.durations import seconds
from trimaran_client.life.timeouts import GRACE_S, TIMEOUT_S
from trimaran_client.opening import prepare_loop
from trimaran_client.process.log_relay import LOG
from trimaran_client.remote.connecting import STAYS_WITH_HOST, RemoteClient, connect
from trimaran_client.remote.endpoint import ServerEndpoint, parse_endpoint
from trimaran_host.shared import profile
from trimaran_host.shared.attachment import Attachment
from trimaran_host.shared.launch import HOSTED
from trimaran_host.shared.plan import OPEN_TIMEOUT_S, Plan, make_plan
from trimaran_host.shared.profile_client import ProfileConnection
from trimaran_host.shared.read_cache import cache_reads
from trimaran_host.shared.run_directory import RunDirectory

if TYPE_CHECKING:
    from trimaran_settings.model import NodeSettings

_REMOTE: Final = re.compile(r"(https?|unixs?|profile)://", re.IGNORECASE)
#: A program that passes one of these relies on it, so it is not ignored for a remote cluster.
_RELIED_ON: Final = re.compile(r"admission|auth.*|observers|audit_log|wrappers|tasks|backup_url|.*_file")


def open_store(
    location: str | os.PathLike[str] | None = None,
    *,
    timeout_s: float | timedelta | None = TIMEOUT_S,
    open_timeout_s: float | timedelta | None = OPEN_TIMEOUT_S,
    client_options: Mapping[str, Any] | None = None,
    **settings: Unpack[NodeSettings],
) -> connect:
    """Open a store that any number of processes share, under asyncio or trio. For plain code, use `open_store_blocking`.

    >>> import asyncio, trimaran
    >>> async def main():
    ...     async with trimaran.open_store("data") as store:
    ...         await store.put("greeting", b"hello")
    ...         print((await store.get("greeting")).value)
    >>> asyncio.run(main())
    b'hello'

    The first process to open a directory starts a background process, which keeps the data until the
    last one has left.

    Args:
        location: a directory, which is created if it is missing; a member's configuration file; the
            URLs of a remote cluster, separated by commas; or "profile://FOLDER", with a folder from
            `trimaran cluster add-user`. Omit it only if you pass `data_dir` or `config_file`.
        timeout_s: the time limit for one call, 30 s by default; None for no limit.
        open_timeout_s: how long opening may take, 30 s by default; None for no limit. A cluster's
            member has none by default.
        client_options: further arguments of `connect`, such as `user` or `ca_file`.
        settings: the flags of `trimaran serve`, with underscores, such as `backup_url`, `audit_log` or
            `quota_backend_bytes`. Pass the same in every process. If others use different ones, these
            take effect once they have left, with two exceptions: adding a protection such as a backup
            takes effect immediately or fails, and omitting one, or a quota, does not remove it.

    Raises TimeoutError after `open_timeout_s`, or a StartupError: ConfigError for an invalid setting,
    and StoreConflictError if the store is open with settings that cannot be combined with these.
    """
    options: dict[str, Any] = {"timeout_s": seconds(timeout_s), **(client_options or {})}
    given = {name: value for name, value in settings.items() if value is not None}
    if isinstance(location, str) and (remote := _REMOTE.match(location)):
        if given:
            _check_unused(given)
        if remote[0].lower() != profile.SCHEME:
            return connect(location, **options)
        return ProfileConnection(location, options)
    plan = make_plan(location, given)
    if plan.data_dir in HOSTED:
        raise trimaran.ConfigError(
            "a plugin's module opens the store when the store's host process imports it: move the plugin to a module "
            "of its own"
        )
    return _SharedStore(plan, seconds(open_timeout_s), options)


def _check_unused(settings: Mapping[str, Any]) -> None:
    from trimaran_settings.keywords import check_names

    check_names(settings)
    if names := sorted(filter(_RELIED_ON.fullmatch, settings)):
        raise trimaran.ConfigError(
            f"{', '.join(names)} cannot apply to a remote cluster: configure its members instead, and pass the "
            "client's own certificates in client_options"
        )
    LOG.warning("these settings have no effect on a remote cluster: %s", ", ".join(settings))


class _SharedStore(connect):
    def __init__(self, plan: Plan, open_timeout_s: float | None, options: Mapping[str, Any]) -> None:
        super().__init__("/", **{"send_bytes_max": 2**31 - 1, **options})  # the node's own limit applies
        if self._auto_sync_interval_s is not None:
            raise ValueError(f"auto_sync_interval_s cannot be used, because {STAYS_WITH_HOST}")
        self._endpoints = [parse_endpoint(str(plan.data_dir))]  # directly, because it may contain a comma
        self._attachment = Attachment(plan)
        self._run = RunDirectory(plan.data_dir)
        self._open_timeout_s = open_timeout_s

    async def __aenter__(self) -> RemoteClient:
        if self._tasks is not None:
            raise RuntimeError("a store can be entered only once; call open_store again")
        prepare_loop()
        self._attachment = Attachment(self._attachment.plan, self._attachment)
        self._settings = replace(self._settings, before_dial=self._attachment.before_dial)
        try:
            file = await self._attachment.join(self._open_timeout_s)
            client = await super().__aenter__()
        except BaseException as error:
            await self._attachment.leave(GRACE_S)
            if isinstance(error, TimeoutError):  # the host may have given the reason
                self._attachment.notices.log_new()
            raise
        self._caller.stays_with_host = True
        self._renewals.own = file
        self._caller.find_outage = self._attachment.notices.outage
        self._attachment.notices.log_new()
        self._caller.tasks.start_soon(self._attachment.notices.follow)
        self._caller.tasks.start_soon(self._attachment.apply_pending)
        if not (
            self._caller.tokens.has_user or self._caller.metadata(require_leader=False)
        ):  # the host must check those
            self._caller.tasks.start_soon(cache_reads, self._caller, self._run, file)
        return client

    def _after_dial(self, endpoint: ServerEndpoint) -> None:
        self._attachment.after_dial(endpoint)
        super()._after_dial(endpoint)

    async def __aexit__(self, *_: object) -> None:
        try:
            await super().__aexit__()
        finally:
            if not self._reopening.owner.is_ancestor:
                await self._detach()

    async def _detach(self) -> None:
        try:
            await self._attachment.rescue_backup()
        finally:
            self._attachment.keep_locks(self._caller.lives.here().holders)
            await self._attachment.leave()
            self._attachment.notices.log_new()

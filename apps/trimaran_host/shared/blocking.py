"""`open_store_blocking`: runs `open_store` in a thread of its own, and gives the program a blocking client for it.

It is a separate module because asyncio programs do not import trio.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping
from contextlib import nullcontext
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Unpack

from trimaran_client.data.durations import seconds
from trimaran_client.life.timeouts import TIMEOUT_S
from trimaran_client.threads.monkeypatching import check_not_patched
from trimaran_host.shared.head_start import head_start
from trimaran_host.shared.plan import OPEN_TIMEOUT_S

if TYPE_CHECKING:
    from trimaran_client.blocking.remote_client import BlockingRemoteClient
    from trimaran_settings.model import NodeSettings


def open_store_blocking(
    location: str | os.PathLike[str] | None = None,
    *,
    timeout_s: float | timedelta | None = TIMEOUT_S,
    open_timeout_s: float | timedelta | None = OPEN_TIMEOUT_S,
    client_options: Mapping[str, Any] | None = None,
    **settings: Unpack[NodeSettings],
) -> BlockingRemoteClient:
    """Open a store that any number of processes share. Under asyncio or trio, use `open_store`.

    >>> import trimaran
    >>> with trimaran.open_store_blocking("data") as store:
    ...     _ = store.put("greeting", b"hello")
    ...     store.get("greeting").value
    b'hello'

    The store is open until its `with` block exits, `store.close()` is called or the program exits.
    Threads and forked children can use it. The first process to open a directory starts a background
    process, which keeps the data until the last one has left.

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
            takes effect immediately, and omitting one does not remove it.

    Raises TimeoutError after `open_timeout_s`, or a StartupError: ConfigError for an invalid setting,
    and StoreConflictError if the store is open with settings that cannot be combined with these.
    """
    check_not_patched()
    is_loaded = "trimaran_client.blocking.remote_client" in sys.modules
    limits = seconds(timeout_s), seconds(open_timeout_s)
    is_valid = all(each is None or (isinstance(each, int | float) and each > 0) for each in limits)
    # Checking settings and options needs the imports, and a mistake in them must not create a store.
    with nullcontext() if is_loaded or settings or client_options or not is_valid else head_start(location):
        from trimaran_client.blocking.remote_client import open_in_thread
        from trimaran_host.shared.store import open_store

        return open_in_thread(
            open_store(
                location, timeout_s=timeout_s, open_timeout_s=open_timeout_s, client_options=client_options, **settings
            )
        )

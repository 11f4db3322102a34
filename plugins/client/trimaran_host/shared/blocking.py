"""`open_store_blocking`. It is a separate module because asyncio programs do not import trio."""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping
from contextlib import nullcontext
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Unpack

from trimaran_client.durations import seconds
from trimaran_client.threads.monkeypatching import check_not_patched
from trimaran_client.timeouts import TIMEOUT_S
from trimaran_host.shared.head_start import head_start
from trimaran_host.shared.plan import OPEN_TIMEOUT_S

if TYPE_CHECKING:
    from trimaran_client.blocking.opening import BlockingRemoteClient
    from trimaran_settings.model import NodeSettings


def open_store_blocking(
    location: str | os.PathLike[str] | None = None,
    *,
    timeout_s: float | timedelta | None = TIMEOUT_S,
    open_timeout_s: float | timedelta | None = OPEN_TIMEOUT_S,
    client_options: Mapping[str, Any] | None = None,
    **settings: Unpack[NodeSettings],
) -> BlockingRemoteClient:
    """Open a store that any number of processes share: `store = trimaran.open_store_blocking("data")`.

    The arguments are those of `open_store`. Threads and forked children can use the store.
    It is open until its `with` block exits, `store.close()` is called or the program exits.
    """
    check_not_patched()
    is_loaded = "trimaran_client.blocking.opening" in sys.modules
    limits = seconds(timeout_s), seconds(open_timeout_s)
    is_valid = all(each is None or (isinstance(each, int | float) and each > 0) for each in limits)
    # Checking settings and options needs the imports, and a mistake in them must not create a store.
    with nullcontext() if is_loaded or settings or client_options or not is_valid else head_start(location):
        from trimaran_client.blocking.opening import open_in_thread
        from trimaran_host.shared.opening import open_store

        return open_in_thread(
            open_store(
                location, timeout_s=timeout_s, open_timeout_s=open_timeout_s, client_options=client_options, **settings
            )
        )

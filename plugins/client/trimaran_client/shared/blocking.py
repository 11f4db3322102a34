"""`open_store_blocking`. It is a separate module because asyncio programs do not import trio."""

from __future__ import annotations

import os
from collections.abc import Mapping
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Unpack

from trimaran_client.blocking.opening import BlockingRemoteClient, open_in_thread
from trimaran_client.shared.opening import OPEN_TIMEOUT_S, open_store
from trimaran_client.timeouts import TIMEOUT_S

if TYPE_CHECKING:
    from trimaran_settings.model import NodeSettings


def open_store_blocking(
    location: str | os.PathLike[str] | None = None,
    *,
    timeout_s: float | timedelta | None = TIMEOUT_S,
    open_timeout_s: float | timedelta | None = OPEN_TIMEOUT_S,
    client_options: Mapping[str, Any] | None = None,
    **settings: Unpack[NodeSettings],
) -> BlockingRemoteClient:
    """`open_store` for threads: `store = trimaran.open_store_blocking("data")`. It also works in forked children.

    It is open until its `with` block exits, `store.close()` is called or the program exits.
    """
    return open_in_thread(
        open_store(
            location, timeout_s=timeout_s, open_timeout_s=open_timeout_s, client_options=client_options, **settings
        )
    )

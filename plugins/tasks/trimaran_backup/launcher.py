"""Lets the backup and the program that runs its node call each other, without the backup importing that program.

For example, a standby that needs newer data calls `restart`. A shared store's host then exits, and its clients start
the next one. `trimaran serve` exits with an error, and has to be started again. Importing this module is quick.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

#: How long a stop may wait for a snapshot, or for its claim (long_stop.py).
LONG_STOP_S = 120.0


@dataclass(slots=True)
class Launcher:
    """The link between the backup task and the code that has started its node.

    Attributes:
        restart: stops the node, because its next start has newer data. None if the node cannot be restarted.
        swaps: its clients outlast that restart, so the newer data is restored beforehand.
        is_handing_over: whether another node will continue in the same directory after this one's stop. It may block.
        on_long_stop: tells the program that this stop may take LONG_STOP_S longer than its usual limits. It may block.
        on_upload: called after each attempt to upload changes, with whether it has failed.
        has_network: whether other machines or programs may be using the node, as recorded at its start.
        upload_now: set by the running task. Call it on the node's thread.
    """

    restart: Callable[[], None] | None = None
    swaps: bool = False
    is_handing_over: Callable[[], bool] = lambda: False
    on_long_stop: Callable[[], None] = lambda: None
    on_upload: Callable[[bool], None] = lambda _: None
    has_network: bool = True
    upload_now: Callable[[], None] = lambda: None

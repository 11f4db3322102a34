"""Keeps an encrypted store's keys out of the log of a process that runs only its node.

Tasks and services get a client, whose warnings about locks, queues and live values name keys. In a program, those go
to the program's own log. Here they would go to `host.log`, or to the log of a server.
"""

from __future__ import annotations

import logging
import traceback
from typing import Final

from trimaran.hooks.loader import Plugins
from trimaran.node import NodeConfig, encrypting_wrappers

_HIDDEN: Final = "<hidden>"


def hide_client_keys(config: NodeConfig) -> None:
    """If the store is encrypted, hide the keys in all later records of the process's clients. Raises PluginError."""
    if encrypting_wrappers(config, Plugins()):
        logging.getLogger("trimaran.client").addFilter(_without_keys)


def _without_keys(record: logging.LogRecord) -> bool:
    """Any text may have a key, even that of an error. The message, its numbers and an exception's stack remain."""
    record.args = tuple(each if isinstance(each, int | float) else _HIDDEN for each in record.args or ())
    if record.exc_info and (error := record.exc_info[1]) is not None:
        stack = "".join(traceback.format_tb(error.__traceback__))
        record.exc_text = f"{stack}{type(error).__name__}: {_HIDDEN}"
        record.exc_info = None
    return True

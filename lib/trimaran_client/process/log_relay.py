"""Keeps the program's logging handlers out of a client's own thread.

A handler may call the client, and holds its lock while it waits for the result. If the client's thread ran that handler,
or waited for that lock, both would hang. So its records are handled in another thread. The client logs only through the
two loggers of this module, whose filter diverts them.
"""

from __future__ import annotations

import logging
import threading
import traceback
from collections.abc import Iterator
from contextlib import contextmanager
from queue import SimpleQueue
from typing import Final

from trimaran_client.process.django_connections import close_django_connections

LOG: Final = logging.getLogger("trimaran.client")
NODE_LOG: Final = logging.getLogger("trimaran")
#: How long closing waits for the handlers, in seconds. One of them may be waiting for the client to close.
_DRAIN_S = 1.0
#: Above this many waiting records, new ones are dropped and counted.
_WAITING_MAX = 10_000


class _Current(threading.local):
    relay: LogRelay | None = None


_current = _Current()


class LogRelay:
    """A context manager, for the thread whose records it relays."""

    def __init__(self, name: str) -> None:
        self._records: SimpleQueue[logging.LogRecord | None] = SimpleQueue()
        self._dropped = 0
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)

    def __enter__(self) -> None:
        self._thread.start()
        _current.relay = self

    def __exit__(self, *_: object) -> None:
        _current.relay = None
        self._records.put(None)
        self._thread.join(_DRAIN_S)

    def put(self, record: logging.LogRecord) -> None:
        if self._records.qsize() < _WAITING_MAX:
            self._records.put(record)
        else:
            self._dropped += 1

    def _run(self) -> None:
        reported = 0
        while (record := self._records.get()) is not None:
            with _printing_errors():
                logging.getLogger(record.name).handle(record)
                if (dropped := self._dropped) > reported and self._records.empty():
                    NODE_LOG.warning("slow logging handlers: %d records dropped", dropped - reported)
                    reported = dropped
            del record  # its traceback may have the locals of a failed job
            if self._records.empty():  # a handler may have stored the records in a database
                with _printing_errors():
                    close_django_connections()
        with _printing_errors():
            close_django_connections()


@contextmanager
def _printing_errors() -> Iterator[None]:
    try:
        yield
    except Exception:  # a faulty handler must not end all logging
        traceback.print_exc()


def current_relay() -> LogRelay | None:
    """None outside a client's own thread."""
    return _current.relay


def _relay_if_needed(record: logging.LogRecord) -> bool:
    """A thread for which the client's thread waits passes that thread's relay as `extra={"trimaran_relay": ...}`."""
    if relay := vars(record).pop("trimaran_relay", None) or _current.relay:
        relay.put(record)
    return relay is None


def _outside_clients(_record: logging.LogRecord) -> bool:
    return _current.relay is None


LOG.addFilter(_relay_if_needed)
NODE_LOG.addFilter(_relay_if_needed)
# hpack logs every header, tokens included, at the debug level. Relaying that would make a handler that calls the client
# feed itself, so these records are dropped. Other threads' use of hpack is not affected.
for _name in ("hpack.hpack", "hpack.table"):
    logging.getLogger(_name).addFilter(_outside_clients)

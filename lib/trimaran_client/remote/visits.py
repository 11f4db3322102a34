"""Shows a starting node whether a client of the directory's previous host is still running, and so may hold a lock.

Every client that has reached the socket, with `open_store` or with `connect`, keeps a shared lock on the run directory until
it closes. A client that is still waiting for its first host has none.
"""

from __future__ import annotations

import os
from pathlib import Path

from trimaran_client.process.file_locks import NO_FORK, LockFile
from trimaran_client.remote.endpoint import DIRECTORY_SOCKET, ServerEndpoint, is_directory
from trimaran_support.dial_errors import DialFailed, describe_error


class Visits:
    """The locks of one client."""

    def __init__(self) -> None:
        self._locks: dict[str, LockFile] = {}

    def add(self, endpoint: ServerEndpoint) -> None:
        """Call this for each new connection, because the directory may have been replaced. Raises DialFailed."""
        if not is_directory(endpoint.url):
            return
        try:
            if (lock := self._locks.get(endpoint.url)) is not None and not lock.is_in_place():
                self._locks.pop(endpoint.url).close()
            if endpoint.url not in self._locks:
                self._locks[endpoint.url] = _open(Path(endpoint.url))
            is_locked = self._locks[endpoint.url].try_lock(is_shared=True)
        except OSError as error:
            raise DialFailed(f"cannot lock the folder of its socket: {describe_error(error)}") from error
        if not is_locked:
            raise DialFailed("cannot lock the folder of its socket: another process has locked it")

    def close(self) -> None:
        while self._locks:
            self._locks.popitem()[1].close()


def has_visitors(data_dir: Path) -> bool:
    """True if in doubt, which shortens no lock."""
    try:
        with _open(data_dir) as file:
            return not file.try_lock()
    except OSError as error:
        return not isinstance(error, FileNotFoundError)


def _open(data_dir: Path) -> LockFile:
    path = (data_dir / DIRECTORY_SOCKET).parent
    with NO_FORK:
        return LockFile(path, os.open(path, os.O_RDONLY))

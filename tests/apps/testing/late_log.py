"""A log on a server that keeps running the last statement of a process that was killed, as a database may.

`LateServer` is the server; `LateLog` is a plugin's log, which does not end the sessions of earlier processes.
"""

from __future__ import annotations

import pickle
import socket
import socketserver
import threading
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from trimaran.hooks.storage import LogContents
from trimaran.order import Entry, HardState
from trimaran_memory import MemoryLog

#: A statement of this size is slow: another session's append overtakes it.
_LONG_BYTES = 500_000
_WAIT_S = 10.0


class LateServer(socketserver.ThreadingUnixStreamServer):
    daemon_threads = True

    def __init__(self, path: Path) -> None:
        self.log = MemoryLog()
        self.lock = threading.Lock()
        self.overtaken = threading.Event()
        super().__init__(str(path), _Session)


class _Session(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        server: Any = self.server
        while size := int.from_bytes(self.rfile.read(4)):
            statement = self.rfile.read(size)
            if len(statement) < size:
                return  # the process was killed before it had sent everything
            method, arguments = pickle.loads(statement)
            if size > _LONG_BYTES:
                server.overtaken.clear()
                server.overtaken.wait(_WAIT_S)
            with server.lock:
                response = pickle.dumps(getattr(server.log, method)(*arguments))
            if method == "append":
                server.overtaken.set()
            try:
                self.wfile.write(len(response).to_bytes(4) + response)
            except OSError:
                return  # the process was killed


class LateLog:
    def __init__(self, path: Path) -> None:
        self._socket = socket.socket(socket.AF_UNIX)
        self._socket.connect(str(path))

    def _run(self, method: str, *arguments: object) -> Any:
        statement = pickle.dumps((method, arguments))
        self._socket.sendall(len(statement).to_bytes(4) + statement)
        with self._socket.makefile("rb") as responses:
            return pickle.loads(responses.read(int.from_bytes(responses.read(4))))

    def load(self) -> LogContents:
        contents: LogContents = self._run("load")
        return contents

    def append(self, entries: Sequence[Entry], hard_state: HardState | None) -> None:
        self._run("append", entries, hard_state)

    def compact(self, index: int, term: int) -> None:
        self._run("compact", index, term)

    def reset(self, index: int, term: int, hard_state: HardState) -> None:
        self._run("reset", index, term, hard_state)

    def close(self) -> None:
        self._socket.close()

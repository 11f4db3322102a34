"""The normal client during an attack: it writes and reads all the time, on its own connection."""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import grpc

from tests.servers import Server
from tests.system.hostile.raw import HANGS_AFTER_S
from trimaran.api.messages import PutRequest, RangeRequest, RangeResponse

#: The documented limit is one second on a machine without other load; shared CI machines with two cores get ten times
#: that. To test the documented limit: TRIMARAN_WITNESS_FACTOR=1.
ANSWERED_WITHIN_S = 1.0
CI_FACTOR = int(os.environ.get("TRIMARAN_WITNESS_FACTOR", "10"))


class Witness:
    """Counts rounds of a Put and a Range that reads it back. A failed or late call stops it; it keeps the reason."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._rounds = 0
        self._failure: BaseException | None = None
        self._stopping = False
        self._changed = threading.Condition()
        self._thread = threading.Thread(target=self._run, name="witness", daemon=True)
        self._thread.start()

    def _run(self) -> None:
        try:
            with grpc.insecure_channel(self._server.address) as channel:
                grpc.channel_ready_future(channel).result(timeout=HANGS_AFTER_S)
                while not self._stopping:
                    self._round(channel)
                    with self._changed:
                        self._rounds += 1
                        self._changed.notify_all()
        except BaseException as failure:
            with self._changed:
                self._failure = failure
                self._changed.notify_all()

    def _round(self, channel: grpc.Channel) -> None:
        timeout = ANSWERED_WITHIN_S * CI_FACTOR
        value = b"%d" % self._rounds
        put = channel.unary_unary("/etcdserverpb.KV/Put")
        put(PutRequest(key=b"witness", value=value).SerializeToString(), timeout=timeout)
        read = channel.unary_unary("/etcdserverpb.KV/Range")
        response = RangeResponse.FromString(read(RangeRequest(key=b"witness").SerializeToString(), timeout=timeout))
        assert [kv.value for kv in response.kvs] == [value]

    def rounds(self, more: int) -> None:
        """Wait for `more` rounds that begin after this call. Raises the error that stopped the witness."""
        with self._changed:
            aim = self._rounds + more + 1
            came = self._changed.wait_for(
                lambda: self._rounds >= aim or self._failure is not None, timeout=2 * HANGS_AFTER_S
            )
        if self._failure is not None:
            raise AssertionError("a normal client was not answered") from self._failure
        assert came, "a normal client was not answered"

    def stop(self) -> None:
        self._stopping = True
        self._thread.join(timeout=2 * HANGS_AFTER_S)


@contextmanager
def witness(server: Server) -> Iterator[Witness]:
    seen = Witness(server)
    try:
        seen.rounds(1)
        yield seen
        seen.rounds(1)
    finally:
        seen.stop()


def memory_mib(pid: int, field: str = "VmRSS") -> float:
    """VmRSS (now) or VmHWM (the most since it started) of a process. Linux."""
    for line in Path(f"/proc/{pid}/status").read_text().splitlines():
        if line.startswith(field + ":"):
            return int(line.split()[1]) / 1024
    raise AssertionError(f"no {field} in /proc/{pid}/status")

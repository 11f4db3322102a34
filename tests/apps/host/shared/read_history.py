"""Records what several processes (readers.py) read from a shared store, and checks that it is linearizable.

There is one write at a time, so the order of the store's states is known. The check therefore needs no search, unlike the
simulator's, and covers all keys together. The monotonic clock is the same in all processes.
"""

import json
import os
import signal
import subprocess
import sys
import time
from bisect import bisect_left, bisect_right
from contextlib import ExitStack, contextmanager, suppress
from heapq import heappop, heappush
from multiprocessing import Pipe
from pathlib import Path

from tests.apps.host.shared.hosts import has_host, hosts, until
from tests.apps.host.shared.readers import KEYS
from tests.lib.client.embedded.programs import DEADLINE_S
from tests.servers import child_environment
from trimaran import Delete, Put, open_store_blocking
from trimaran_client.process.file_locks import is_locked

#: Only read on command, so no call for it is under way otherwise.
QUIET = "quiet"
ALL_KEYS = [QUIET, *KEYS, "never written"]
PATIENT = {"timeout_s": None, "open_timeout_s": DEADLINE_S, "client_options": {"dial_timeout_s": 2 * DEADLINE_S}}


class WrongRead(AssertionError):
    pass


def check(writes, reads):
    """Give each read the earliest state that explains it, and is not older than any that was shown before it began.

    A write is (began, ended, the state after it), and a read is (began, ended, kind, process, values by key).
    """
    starts, ends, states = zip((-1, -1, {}), *writes, strict=True)
    shown, running = 0, []
    for began, ended, kind, process, values in sorted(reads, key=lambda read: read[0]):
        while running and running[0][0] < began:
            shown = max(shown, heappop(running)[1])
        possible = range(max(shown, bisect_left(ends, began) - 1), bisect_right(starts, ended))
        expected = [{key: states[number].get(key) for key in values} for number in possible]
        if values not in expected:
            raise WrongRead(f"a {kind} in process {process} showed {values}, but writes {possible} left {expected}")
        heappush(running, (ended, possible[expected.index(values)]))


@contextmanager
def paused(*processes):
    with ExitStack() as stack:
        for process in processes:
            os.kill(process, signal.SIGSTOP)
            stack.callback(os.kill, process, signal.SIGCONT)
        yield


def reply(reader):
    assert reader.poll(DEADLINE_S), "a reader hangs"
    return reader.recv()


class History(ExitStack):
    """Three readers and the writer `store`. `bug` is source that the readers and their hosts run when they start."""

    def __init__(self, folder):
        super().__init__()
        self.folder, self.data = folder, folder / "data"
        self.readers, self.writes, self.state = [], [], {}

    def start(self, bug="", **settings):
        self._settings, environment = PATIENT | settings, child_environment()
        if bug:
            (site := self.folder / "site").mkdir()
            (site / "sitecustomize.py").write_text(bug)
            environment["PYTHONPATH"] = os.pathsep.join([str(site), environment["PYTHONPATH"]])
        self.callback(until, lambda: not has_host(self.data))
        for count in (2, 1):
            own, others = zip(*(Pipe() for _ in range(count)), strict=True)
            self.readers += map(self.enter_context, own)
            numbers = [each.fileno() for each in others]
            command = [sys.executable, Path(__file__).with_name("readers.py"), json.dumps(self._settings)]
            options = {"cwd": self.folder, "env": environment, "pass_fds": numbers, "start_new_session": True}
            self.callback(self._kill, subprocess.Popen([*command, *map(str, numbers)], **options))
            for each in others:
                each.close()
        self.processes = self.replies()
        self.open_writer()

    @staticmethod
    def _kill(process):
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()

    def open_writer(self):
        self.store = self.enter_context(open_store_blocking(self.data, **self._settings))

    @property
    def host(self):
        return hosts(self.data)[-1]

    def end_host(self, number=signal.SIGKILL):
        """Only while no client can start another."""
        os.kill(self.host, number)
        until(lambda: not (has_host(self.data) or is_locked(self.data / "lock")))

    def send(self, message):
        for reader in self.readers:
            reader.send(message)

    def replies(self):
        return list(map(reply, self.readers))

    def read(self, keys=ALL_KEYS):
        """In all readers. Returns a set with "hit", "miss" or both."""
        self.send(("get", keys))
        return set().union(*self.replies())

    def warm(self):
        until(lambda: self.read() == {"hit"})

    @contextmanager
    def stopped(self, command="stall", keys=ALL_KEYS):
        """The readers continue with their reads, before the asyncio reader's event loop can notice anything."""
        self.send((command, keys))
        self.replies()
        with paused(*self.processes):
            yield
            self.send(None)
        self.replies()

    def fresh(self, keys):
        return dict.fromkeys(keys, str(len(self.writes) + 1))

    @contextmanager
    def writing(self, changes, began=None):
        began = began or time.monotonic_ns()
        yield
        self.state = self.state | changes
        self.writes.append((began, time.monotonic_ns(), self.state))

    def put(self, key, **options):
        with self.writing(changes := self.fresh([key])):
            return self.store.put(key, changes[key].encode(), **options)

    def txn(self, changes=None, client=None):
        changes = changes or self.fresh([QUIET, *KEYS])
        with self.writing(changes):
            operations = [Put(key, value.encode()) if value else Delete(key) for key, value in changes.items()]
            (client or self.store).txn(success=operations)

    def check(self):
        """Returns the kind of each read so far."""
        self.read()
        reads = list(map(json.loads, (self.folder / "journal").read_text().split("\n")[:-1]))
        check(self.writes, reads)
        return [read[2] for read in reads]

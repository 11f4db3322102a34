"""One side of the comparison: a server that has seeded data, with its tools. And the rows that are run on both sides."""

import ctypes
import random
import resource
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import contextmanager
from typing import NamedTuple

import trimaran
from tests import servers

PREFIX, END = b"app/", b"app0"
VALUE_BYTES = 256


class Cost(NamedTuple):
    cpu_s: float
    wall_s: float


class Row(NamedTuple):
    """`run` takes a Side, and uses its `timed` once. A row that is not `repeatable` changes the data for later ones."""

    operation: str
    interface: str
    run: Callable
    repeatable: bool = True
    #: Whether the size of the store matters to it. Other rows run only with the small one.
    sized: bool = True


def cpu_s(process):
    clock = ctypes.c_int()
    assert not ctypes.CDLL(None).clock_getcpuclockid(process.pid, ctypes.byref(clock))
    return time.clock_gettime(clock.value)


def _children_cpu_s():
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def fill(client, count, seed):
    """Write each key twice, in a random order. Returns the keys, and the revision of their first versions."""
    chance = random.Random(seed)
    keys = [PREFIX + b"%s/%08d" % (chance.randbytes(1).hex().encode(), number) for number in range(count)]
    revisions = []
    for _ in range(2):
        chance.shuffle(keys)
        for at in range(0, count, 100):
            done = client.txn(success=[trimaran.Put(key, chance.randbytes(VALUE_BYTES)) for key in keys[at : at + 100]])
        revisions.append(done.revision)
    return keys, revisions[0]


class Side:
    """`tools` is the folder with etcd, etcdctl and etcdutl; None stands for trimaran."""

    def __init__(self, folder, tools=None):
        self.folder, self.tools = folder, tools
        self.server = self.new_server("member")
        own = [sys.executable, "-m", "trimaran"]
        self.ctl = [*([str(tools / "etcdctl")] if tools else own), "--endpoints", self.server.url]
        self.utl = [str(tools / "etcdutl")] if tools else own
        self.cost = None

    def new_server(self, name, *flags):
        """With a peer URL that others can reach."""
        peer, folder = f"http://127.0.0.1:{servers.free_port()}", self.folder / name
        own = [f"--name={name}", f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"]
        flags = [*own, f"--initial-cluster={name}={peer}", "--log-level=warn", *flags]
        if self.tools:
            server = servers.etcd(folder, *flags, program=str(self.tools / "etcd"))
        else:
            server = servers.trimaran(folder, *flags, may_fork=False)
        server.peer_url = peer
        return server

    def connect(self):
        return trimaran.connect_blocking(self.server.url, timeout_s=300)

    @contextmanager
    def opened(self, count, seed):
        with servers.running(self.server):
            self.client = self.connect()
            try:
                self.keys, self.old_revision = fill(self.client, count, seed)
                yield self
            finally:
                self.client.close()  # a row that restarts the server replaces it
        shutil.rmtree(self.folder)

    def settle(self):
        """Wait until the server has finished its work in the background."""
        while True:
            before = cpu_s(self.server.process)
            time.sleep(0.05)
            if cpu_s(self.server.process) - before < 0.005:
                return

    @contextmanager
    def timed(self, count=1, *, with_tools=False, with_client=False, others=()):
        """Record the cost of one of `count` operations. The server's CPU time always counts, as does that of `others`."""

        def clocks():
            running = sum(cpu_s(each.process) for each in (self.server, *others) if each.process)
            return running + with_tools * _children_cpu_s() + with_client * time.process_time(), time.perf_counter()

        before = clocks()
        yield
        self.cost = Cost(*((after - began) / count for began, after in zip(before, clocks(), strict=True)))

    def run(self, *command, stdin=b""):
        """Returns its output."""
        done = subprocess.run(command, input=stdin, capture_output=True, env=servers.child_environment(), check=False)
        assert not done.returncode, (command, done.stderr)
        return done.stdout

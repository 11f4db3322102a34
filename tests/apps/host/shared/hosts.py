"""Finds, kills and waits for the processes of a shared store."""

import os
import re
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from textwrap import dedent
from threading import Event

from tests.lib.client.embedded.programs import DEADLINE_S
from tests.servers import child_environment
from trimaran import Get, errors
from trimaran_client.blocking.remote_client import open_in_thread
from trimaran_client.process.file_locks import is_locked
from trimaran_host.shared.guest import Guest
from trimaran_host.shared.run_directory import RunDirectory


def until(condition):
    deadline = time.monotonic() + DEADLINE_S
    while not (found := condition()):
        assert time.monotonic() < deadline, "the condition was not met in time"
        time.sleep(0.02)
    return found


def script(folder, source, *, days_ahead=0, **settings):
    """Run it with the store `folder / "data"` open, and return the words that it prints. The host inherits its clock."""
    clock, environment = folder / f"clock{days_ahead}", child_environment()
    clock.mkdir()
    (clock / "sitecustomize.py").write_text(
        f"import time\ntime.time = lambda: time.time_ns() / 1e9 + {days_ahead} * 86400"
    )
    environment["PYTHONPATH"] = f"{clock}{os.pathsep}{environment['PYTHONPATH']}"
    program = f"import trimaran\nstore = trimaran.open_store_blocking('data', **{settings!r})\n{source}\nstore.close()"
    return subprocess.check_output([sys.executable, "-c", program], cwd=folder, env=environment, text=True).split()


def hosts(directory):
    """The process IDs of all hosts that have been ready."""
    return list(map(int, re.findall(r"\[(\d+)\] INFO ready", RunDirectory(directory).log.read_text())))


def releases(directory):
    """The version of each of them."""
    return re.findall(r"INFO ready version=(\S+)", RunDirectory(directory).log.read_text())


def has_host(directory):
    return is_locked(RunDirectory(directory).host_lock)


def has_limit(store):
    """Whether `max_txn_ops=8` is in force."""
    try:
        store.txn(success=[Get(f"app/{number}") for number in range(9)])
    except errors.TooManyOps:
        return True
    return False


@contextmanager
def counting(store):
    """Fails if a write fails, is lost or is repeated."""

    def count():
        while not done.is_set():
            results.append(store.increment("n"))

    done, results = Event(), [store.increment("n")]
    with ThreadPoolExecutor() as pool:
        future = pool.submit(count)
        try:
            yield
        finally:
            done.set()
    future.result()
    assert results == list(range(results[0], int(store.get("n").value) + 1))


def replace_host(directory, number=None):
    earlier = hosts(directory)
    os.kill(earlier[-1], number or signal.SIGKILL)
    until(lambda: hosts(directory) != earlier)


def guest(data, dial_timeout_s=DEADLINE_S):
    return open_in_thread(Guest([str(data)], dial_timeout_s=dial_timeout_s))


def refusal(data):
    with guest(data, 0.5) as client:
        return str(until(lambda: client.passed_over))


@contextmanager
def holding(source, folder, prefix=()):
    """Run a program to its end, where it stays with everything open. It is killed when the block exits."""
    program = f"import trimaran\n{dedent(source)}\nprint('ready', flush=True)\ninput()"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(
        [*prefix, sys.executable, "-c", program], cwd=folder, env=child_environment(), **pipes
    ) as child:
        try:
            assert child.stdout.readline() == b"ready\n"
            yield child
        finally:
            child.kill()

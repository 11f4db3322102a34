"""System calls whose results differ between Linux and macOS."""

import errno
import os
import runpy
import socket
import sys
import time
from contextlib import ExitStack, suppress

import pytest
import trio
import trio.testing

from trimaran import clock
from trimaran.runtime.base import system
from trimaran_cli.ctl import keyboard, terminal
from trimaran_client.remote.dialling import dial
from trimaran_client.remote.endpoint import parse_endpoint
from trimaran_host.shared.run_directory import RunDirectory
from trimaran_support.dial_errors import DialFailed
from trimaran_support.socket_paths import socket_address
from trimaran_support.sockets import bind_file

linux_only = pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")


@pytest.fixture
def keys(monkeypatch):
    """Types into a standard input that the event loop rejects, as kqueue rejects /dev/tty."""

    async def reject(_):
        raise OSError(errno.EINVAL, os.strerror(errno.EINVAL))

    ours, theirs = os.openpty()
    with open(ours, "wb", buffering=0) as typed, open(theirs) as stdin:
        monkeypatch.setattr(trio.lowlevel, "wait_readable", reject)
        monkeypatch.setattr(sys, "stdin", stdin)
        monkeypatch.setattr(keyboard, "_STDIN", theirs)
        yield typed


def test_line_is_read_from_a_terminal_that_kqueue_rejects(keys):
    keys.write(b"y\n")
    assert trio.run(terminal.read_line) == b"y\n"


def test_quit_key_is_read_from_a_terminal_that_kqueue_rejects(keys):
    async def view():
        await trio.testing.wait_all_tasks_blocked()
        keys.write(b"q")
        await trio.sleep_forever()

    trio.run(terminal.until_quit_key, view)


def test_boot_clock_of_macos_is_the_one_that_never_steps_back(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(sys, "platform", "darwin")
        boot_time = runpy.run_path(clock.__file__)["boot_time"]
    assert boot_time.args == (time.CLOCK_MONOTONIC_RAW,)


def test_boot_id_changes_only_with_the_boot(monkeypatch, tmp_path):
    monkeypatch.setattr(system, "_BOOT_ID", tmp_path / "boot_id")
    ids = [system.System().boot_id]  # without the file, as on macOS
    for text in "aab":
        (tmp_path / "boot_id").write_text(text)
        ids.append(system.System().boot_id)
    assert all(ids)
    assert ids[1] == ids[2] != ids[3]


@pytest.fixture
def busy_socket(tmp_path):
    path = str(tmp_path / "socket")
    with bind_file(path, 0), socket_address(path) as address, ExitStack() as clients:
        with suppress(BlockingIOError):
            while True:
                client = clients.enter_context(socket.socket(socket.AF_UNIX))
                client.setblocking(False)
                client.connect(address)
        yield path


@linux_only
def test_full_backlog_is_not_mistaken_for_a_connection(busy_socket):
    with pytest.raises(DialFailed, match="backlog is full"):
        trio.run(dial, parse_endpoint(f"unix://{busy_socket}"), None)


@linux_only
def test_socket_with_a_full_backlog_is_reported_as_in_use(busy_socket):
    with pytest.raises(OSError, match="already in use"):
        bind_file(busy_socket, 1)


def test_host_that_refuses_connections_is_not_reported_as_absent(tmp_path):
    def connect():
        trio.run(dial, parse_endpoint(str(tmp_path)), None, clock=trio.testing.MockClock(autojump_threshold=0))

    run = RunDirectory(tmp_path)
    run.create()
    bind_file(str(run.socket), 1).close()  # refuses connections, as a full backlog does on macOS
    with run.try_lock(run.host_lock), pytest.raises(DialFailed, match="busy"):
        connect()
    with pytest.raises(DialFailed, match="no process has this directory open"):
        connect()

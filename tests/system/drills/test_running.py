"""The files of deploy/, the messages to a service manager and the page of settings name only what exists."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import structlog
import trio
import trio.testing

from tests.build import PYTHONPATH
from tests.servers import REPOSITORY, Server, require_tool, running, trimaran
from trimaran_cli.serve import serve
from trimaran_cli.supervisor import Supervisor

DEPLOY = REPOSITORY / "deploy"
#: A test that takes longer than this hangs.
WITHIN_S = 60.0
QUIET = structlog.wrap_logger(structlog.ReturnLogger())


# Messages to a service manager.


@contextmanager
def listening(address: str) -> Iterator[socket.socket]:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(address)
        listener.settimeout(WITHIN_S)
        yield listener


def hear(listener: socket.socket, what: str) -> str:
    """The first message that begins with `what`; earlier ones are skipped."""
    while True:
        message = listener.recv(4096).decode()
        if message.startswith(what):
            return message


@contextmanager
def started(server: Server, **environment: str) -> Iterator[Server]:
    server.environment |= environment
    server.launch()
    try:
        yield server
    finally:
        server.kill()


def test_service_manager_is_notified_of_ready_watchdog_and_stopping(tmp_path: Path) -> None:
    """sd_notify(3). "Ready" is sent when clients get responses, and not before."""
    address = str(tmp_path / "notify")
    with listening(address) as listener:
        server = trimaran(tmp_path / "member")
        with started(server, NOTIFY_SOCKET=address, WATCHDOG_USEC="100000"):
            ready = hear(listener, "READY=1")
            assert server.healthy()
            assert ready == f"READY=1\nSTATUS=serving clients on {server.url}"
            assert hear(listener, "WATCHDOG=1") == hear(listener, "WATCHDOG=1") == "WATCHDOG=1"
            assert server.process is not None
            server.process.send_signal(signal.SIGTERM)
            assert hear(listener, "STOPPING=1") == "STOPPING=1"
            assert server.process.wait(WITHIN_S) == 0


def test_without_a_terminal_every_line_is_json(tmp_path: Path) -> None:
    """For programs that collect logs. The `ready` event contains the kind of build."""
    with running(trimaran(tmp_path)) as server:
        pass
    lines = [json.loads(line) for line in server.log_path.read_text().splitlines()]
    (ready,) = [line for line in lines if line["event"] == "ready"]
    assert ready["urls"] == [server.url]
    assert ready["build"].startswith(("compiled", "pure Python"))


def test_watchdog_applies_only_to_the_named_process(tmp_path: Path) -> None:
    given = {"NOTIFY_SOCKET": "@nobody", "WATCHDOG_USEC": "3000000"}
    assert Supervisor(given, QUIET).watchdog_s == 3.0
    assert Supervisor(given | {"WATCHDOG_PID": str(os.getpid())}, QUIET).watchdog_s == 3.0
    assert Supervisor(given | {"WATCHDOG_PID": "1"}, QUIET).watchdog_s is None
    for wrong in ("", "0", "soon", "-1"):
        assert Supervisor(given | {"WATCHDOG_USEC": wrong}, QUIET).watchdog_s is None
    assert Supervisor({"WATCHDOG_USEC": "3000000"}, QUIET).watchdog_s is None


def test_watchdog_is_pinged_twice_per_interval() -> None:
    address = f"\0trimaran-test-{os.getpid()}"

    async def main() -> float:
        clock = trio.current_time()
        supervisor = Supervisor({"NOTIFY_SOCKET": "@" + address[1:], "WATCHDOG_USEC": "10000000"}, QUIET)
        with trio.move_on_after(21):
            await supervisor.pat()
        return trio.current_time() - clock

    with listening(address) as listener:
        assert trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0)) == 21
        listener.setblocking(False)
        assert [listener.recv(100) for _ in range(5)] == [b"WATCHDOG=1"] * 5
        with pytest.raises(BlockingIOError):
            listener.recv(100)


def test_missing_supervisor_is_harmless() -> None:
    with structlog.testing.capture_logs() as logs:
        log = structlog.get_logger()
        Supervisor({"NOTIFY_SOCKET": "/nowhere/at/all"}, log).stopping()
        Supervisor({}, log).stopping()
    assert [each["event"] for each in logs] == ["supervisor_not_told"]


# Units.


@pytest.mark.parametrize("name", ["trimaran.service", "trimaran-backup.service", "trimaran-backup.timer"])
def test_systemd_accepts_the_unit_files_without_warnings(name: str, tmp_path: Path) -> None:
    """The units name programs where the page installs them; the test replaces these paths by ones that exist here."""
    analyze = shutil.which("systemd-analyze")
    if analyze is None:
        pytest.skip("systemd-analyze is not installed on this machine")
    for unit in ("trimaran.service", "trimaran-backup.service", "trimaran-backup.timer"):
        text = (DEPLOY / unit).read_text()
        for program in ("/opt/trimaran/bin/trimaran", "/usr/local/bin/trimaran-backup"):
            text = text.replace(f"ExecStart={program}", "ExecStart=/bin/true")
        (tmp_path / unit).write_text(text)
    done = subprocess.run(
        [analyze, "verify", "--man=no", str(tmp_path / name)],
        capture_output=True,
        text=True,
        timeout=WITHIN_S,
        check=False,
    )
    assert (done.returncode, done.stderr) == (0, "")


# The page of settings.


def test_tuning_page_names_only_existing_settings() -> None:
    text = (REPOSITORY / "docs" / "tuning.md").read_text()
    settings = {option.removeprefix("--") for parameter in serve.params for option in parameter.opts}
    named = set(re.findall(r"^\| `([a-z-]+)[` ]", text, re.MULTILINE)) - {"sqlite", "memory"}
    assert named <= settings, named - settings
    assert len(named) >= 8


def test_operating_page_shows_only_accepted_settings(tmp_path: Path) -> None:
    text = (REPOSITORY / "docs" / "operating.md").read_text()
    (block,) = re.findall(r"```toml\n(.*?)```", text, re.DOTALL)
    (tmp_path / "trimaran.toml").write_text(block)
    done = subprocess.run(
        [sys.executable, "-m", "trimaran", "config", "show", "--config-file", str(tmp_path / "trimaran.toml")],
        env=dict(os.environ, PYTHONPATH=PYTHONPATH),
        capture_output=True,
        text=True,
        timeout=WITHIN_S,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    assert len(re.findall(r"trimaran\.toml:\d+$", done.stdout, re.MULTILINE)) == len(block.splitlines())


def test_backup_script_is_valid_shell() -> None:
    subprocess.run([require_tool("sh"), "-n", str(DEPLOY / "trimaran-backup")], check=True)

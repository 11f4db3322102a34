"""`systemctl start|stop|restart|kill|is-active trimaran` on one host of a drill: runs the unit files without systemd.

Run as `systemctl.py ROOT COMMAND...`: ROOT is the host's file system. As with systemd, `start` of a unit with
Type=notify returns once the service has sent READY=1, and with --no-block immediately. If the service exits before,
that is an error.
"""

from __future__ import annotations

import configparser
import os
import select
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

WITHIN_S = 60.0
DEPLOY = Path(__file__).resolve().parents[3] / "deploy"


class UnitFile(configparser.ConfigParser):
    def optionxform(self, optionstr: str) -> str:
        """Keep the case of keys."""
        return optionstr


def service(name: str) -> configparser.SectionProxy:
    """The service's settings. If a key occurs several times, only the last value is kept; no such key is used here."""
    unit = UnitFile(strict=False, interpolation=None)
    unit.read_string((DEPLOY / f"{name}.service").read_text())
    return unit["Service"]


class Unit:
    def __init__(self, root: Path) -> None:
        self._root = root
        self._pid = root / "pid"
        self._log = root / "journal.log"

    def _placed(self, text: str) -> str:
        for path in ("/etc/trimaran", "/var/lib/trimaran", "/var/backups/trimaran", "/opt/trimaran"):
            text = text.replace(path, str(self._root) + path)
        return text

    def running(self) -> int:
        """The id of the running process, or 0."""
        try:
            pid = int(self._pid.read_text())
            state = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
        except (OSError, ValueError):
            return 0
        return 0 if state == "Z" else pid

    def start(self, *, wait: bool) -> None:
        if self.running():
            return
        settings = service("trimaran")
        assert settings["Type"] == "notify"
        # The configuration file is the operator's, and its paths are those of the host.
        config = self._root / "etc/trimaran/trimaran.toml"
        command = self._placed(settings["ExecStart"]).split()
        if (text := self._placed(config.read_text())) != config.read_text():
            command[command.index(str(config))] = str(placed := config.with_suffix(".placed.toml"))
            placed.write_text(text)
        listener = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        address = f"\0trimaran-drill-{os.getpid()}"
        listener.bind(address)
        with self._log.open("ab") as log:
            began = log.tell()
            process = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
                env={**os.environ, "NOTIFY_SOCKET": "@" + address[1:], "PYTHONFAULTHANDLER": "1"},
            )
        self._pid.write_text(str(process.pid))
        deadline = time.monotonic() + WITHIN_S
        while wait:
            if select.select([listener], [], [], 0.05)[0] and b"READY=1" in listener.recv(4096):
                return
            if process.poll() is not None:
                sys.exit(f"Job for trimaran.service failed.\n{self._log.read_bytes()[began:].decode()[-2000:]}")
            if time.monotonic() > deadline:
                self.stop(signal.SIGABRT)  # writes its stacks to the journal
                sys.exit(f"trimaran.service is not ready after {WITHIN_S:g} s")

    def run_once(self, name: str) -> int:
        """Run a unit with Type=oneshot; returns its exit code."""
        settings = service(name)
        assert settings["Type"] == "oneshot"
        program = self._root / settings["ExecStart"].removeprefix("/")
        program.parent.mkdir(parents=True, exist_ok=True)
        program.write_text(self._placed((DEPLOY / program.name).read_text()))
        program.chmod(0o755)
        variables = settings["Environment"].replace("127.0.0.1:2379", (self._root / "loopback").read_text())
        given = dict(word.split("=", 1) for word in self._placed(variables).split())
        return subprocess.run([str(program)], env={**os.environ, **given}, check=False).returncode

    def stop(self, number: signal.Signals = signal.SIGTERM) -> None:
        pid = self.running()
        if not pid:
            return
        os.kill(pid, number)
        deadline = time.monotonic() + WITHIN_S
        while self.running():
            if time.monotonic() > deadline:
                os.kill(pid, signal.SIGABRT)
                sys.exit(f"trimaran.service has not stopped after {WITHIN_S:g} s")
            time.sleep(0.02)


def main(root: str, *arguments: str) -> None:
    unit = Unit(Path(root))
    words = [word for word in arguments if not word.startswith("-")]
    verb, name = words[0], words[-1]
    if name == "trimaran-backup" and verb == "start":
        sys.exit(unit.run_once(name))
    assert name == "trimaran", name
    wait = "--no-block" not in arguments
    if verb == "start" or (verb == "enable" and "--now" in arguments):
        unit.start(wait=wait)
    elif verb == "stop":
        unit.stop()
    elif verb == "restart":
        unit.stop()
        unit.start(wait=wait)
    elif verb == "kill":
        unit.stop(signal.SIGKILL)
    elif verb == "is-active":
        sys.stdout.write("active\n" if unit.running() else "inactive\n")
        sys.exit(0 if unit.running() else 3)
    else:
        sys.exit(f"no such verb here: {verb}")


if __name__ == "__main__":
    main(*sys.argv[1:])

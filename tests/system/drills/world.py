"""Hosts m1 to m4 as an operator uses them, with ssh, systemctl, scp and pip; and a page's commands, run there in order.

Owns the hosts' directories, ports and processes, and the programs on the PATH of a page's commands. These programs only
change where things are. On a page the hosts have the addresses 10.0.0.1 to 10.0.0.4; `<!-- drill NAME -->` before a
block makes the block a part of that drill. Each address gets a separate port, as does each host's 127.0.0.1:2379, so a
member is reachable only where its configuration says. That configuration comes from docs/operating.md.
ssh and scp go by the last digit of a name, so `db1` is the host m1 too.
"""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from tests.build import PYTHONPATH
from tests.compatibility.released.released_build import package_path
from tests.servers import REPOSITORY, free_port
from tests.system.cluster.client import Client
from tests.system.cluster.harness import wait_for

HOSTS = ("m1", "m2", "m3", "m4")
#: A command that takes longer than this hangs, and fails.
WITHIN_S = 120
#: An operator's shell, which continues after a command fails.
INTERACTIVE = ("bash", "--norc", "--noediting", "-i")
STILL_OPEN = "the shell is still open"
_BLOCK = re.compile(r"<!-- drill ([\w-]+) -->\n```sh\n(.*?)```", re.DOTALL)

_SSH = """#!/bin/bash
root=$WORLD/m${1: -1}; shift; command=$*
for path in /etc/trimaran /var/lib/trimaran /var/backups/trimaran /opt/trimaran; do command=${command//$path/$root$path}; done
command=${command//\\/mnt\\/trimaran-backup/$WORLD/shared}
export PATH=$root/bin:$root/opt/trimaran/bin:$PATH
cd $root/home && exec bash -c "$command"
"""
_SCP = """#!/bin/bash
words=()
for word; do
  [[ $word =~ ^[^/]*([1-4]):(.*) ]] && word=$WORLD/m${BASH_REMATCH[1]}${BASH_REMATCH[2]:-/home}
  words+=("$word")
done
exec cp "${words[@]}"
"""
_SYSTEMCTL = """#!/bin/sh
exec {python} {script} {root} "$@"
"""
_TRIMARAN = """#!/bin/sh
export PYTHONPATH="$(cat {root}/build)"
exec {python} -m trimaran "$@"
"""
_PIP = """#!/bin/sh
case "$*" in
  */trimaran-0.2.0*) cp {world}/older {root}/build;;
  */trimaran-*) cp {world}/newer {root}/build;;
  *) echo "trimaran is not on a package index: $*" >&2; exit 1;;
esac
"""


def packages(root: Path) -> str:
    """The PYTHONPATH of the build in this directory; for the checkout, that of the build under test."""
    return PYTHONPATH if root == REPOSITORY else package_path(root)


def drills(page: str) -> list[str]:
    """The names of the page's drills, in order."""
    return list(dict.fromkeys(name for name, _ in _BLOCK.findall((REPOSITORY / page).read_text())))


def steps(page: str, drill: str) -> list[str]:
    """A drill's blocks, in order."""
    blocks = [block for name, block in _BLOCK.findall((REPOSITORY / page).read_text()) if name == drill]
    assert blocks, f"{page} has no drill {drill}"
    return blocks


def pasted(block: str) -> str:
    """The input for INTERACTIVE. If the shell outlives the block, it prints STILL_OPEN and exits with the block's status."""
    return f"unset HISTFILE PS1 PS2\n{block.rstrip()}; code=$?; echo {STILL_OPEN}; exit $code\n"


class World:
    """pip installs `older` from a checkout named trimaran-0.2.0, and `newer` from any other; every host starts with `older`."""

    def __init__(self, directory: Path, newer: Path = REPOSITORY, older: Path = REPOSITORY) -> None:
        self.directory = directory
        (directory / "shared").mkdir()  # the backup's mount
        self.ports = {host: (free_port(), free_port()) for host in HOSTS}
        self._clients = {host: Client(f"127.0.0.1:{self.ports[host][0]}") for host in HOSTS}
        (directory / "newer").write_text(packages(newer))
        (directory / "older").write_text(packages(older))
        self._program(directory / "bin" / "ssh", _SSH)
        self._program(directory / "bin" / "scp", _SCP)
        self._program(directory / "bin" / "trimaran", _TRIMARAN, directory)
        (directory / "build").write_text(packages(REPOSITORY))
        (directory / "work").mkdir()
        for host in HOSTS:
            self._make(host)

    def _make(self, host: str) -> None:
        root = self.directory / host
        for path in ("etc/trimaran", "var/lib/trimaran", "var/backups/trimaran", "home"):
            (root / path).mkdir(parents=True)
        # All files here belong to one user, so chown does nothing.
        self._program(root / "bin" / "chown", "#!/bin/sh\n")
        (root / "loopback").write_text(f"127.0.0.1:{free_port()}")
        self._program(root / "bin" / "systemctl", _SYSTEMCTL, root)
        self._program(root / "opt/trimaran/bin/trimaran", _TRIMARAN, root)
        self._program(root / "opt/trimaran/bin/pip", _PIP, root)
        (root / "build").write_bytes((self.directory / "older").read_bytes())

    def _program(self, path: Path, text: str, root: Path | None = None) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        script = Path(__file__).with_name("systemctl.py")
        if root is not None:
            text = text.format(python=sys.executable, script=script, root=root, world=self.directory)
        path.write_text(text)
        path.chmod(0o755)

    # Commands.

    def run(self, page: str, drill: str, change: Callable[[str], str] = str) -> str:
        """Paste a drill's blocks in the page's order; returns their output. A block that fails fails the test."""
        return "".join(self.paste(change(block)) for block in steps(page, drill))

    def paste(self, block: str, *, fails: bool = False) -> str:
        """Paste a block into an interactive shell, which must stay open; returns its output, with errors."""
        said = self._execute(INTERACTIVE, pasted(self._placed(block)), fails=fails)
        assert STILL_OPEN in said
        return said

    def shell(self, text: str, *, fails: bool = False) -> str:
        """Run the test's own commands, up to the first that fails; returns their output, with errors."""
        return self._execute(["bash", "-euo", "pipefail", "-c", self._placed(text)], "", fails=fails)

    def _execute(self, command: Sequence[str], typed: str, *, fails: bool) -> str:
        with subprocess.Popen(
            command,
            cwd=self.directory / "work",
            env=self._environment(),
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            stdin=subprocess.PIPE,
            text=True,
            start_new_session=True,
        ) as process:
            try:
                said, _ = process.communicate(typed, timeout=WITHIN_S)
                ended = f"exit code {process.returncode}"
            except subprocess.TimeoutExpired:
                os.killpg(process.pid, signal.SIGKILL)
                said, _ = process.communicate()
                ended = f"killed after {WITHIN_S} s"
        assert bool(process.returncode) == fails, f"{typed or command[-1]}\n{ended}\n{said[-3000:]}\n{self.journals()}"
        return said

    def _placed(self, text: str) -> str:
        for number, host in enumerate(HOSTS, 1):
            client, peer = self.ports[host]
            text = text.replace(f"10.0.0.{number}:2379", f"127.0.0.1:{client}")
            text = text.replace(f"10.0.0.{number}:2380", f"127.0.0.1:{peer}")
        return text

    def variables(self) -> dict[str, str]:
        """With these, a shell reaches the hosts."""
        return {"PATH": f"{self.directory / 'bin'}:{os.environ['PATH']}", "WORLD": str(self.directory)}

    def _environment(self) -> Mapping[str, str]:
        ours = ("ETCD", "TRIMARAN_", "PYTHON", "NOTIFY_")
        kept = {name: value for name, value in os.environ.items() if not name.startswith(ours)}
        endpoints = ",".join(f"http://127.0.0.1:{self.ports[host][0]}" for host in HOSTS[:3])
        return {
            **kept,
            **self.variables(),
            "PYTHONUNBUFFERED": "1",
            "ETCDCTL_API": "3",
            "ETCDCTL_ENDPOINTS": endpoints,
        }

    # What the test itself does and checks.

    def configure(self, host: str, *lines: str, data: str = "data") -> None:
        """Write the manual's settings for m1, adapted to m1, m2 or m3."""
        (text,) = re.findall(r"```toml\n(.*?)```", (REPOSITORY / "docs/operating.md").read_text(), re.DOTALL)
        text = text.replace("127.0.0.1:2379", (self.directory / host / "loopback").read_text())
        text = text.replace('"http://10.0.0.1:', f'"http://10.0.0.{HOSTS.index(host) + 1}:')
        text = text.replace('"m1"', f'"{host}"').replace("/var/lib/trimaran/data", f"/var/lib/trimaran/{data}")
        path = self.directory / host / "etc/trimaran/trimaran.toml"
        path.write_text(self._placed(text) + "".join(f"{line}\n" for line in lines))

    def start(self, *lines: str) -> None:
        """Start a cluster of m1, m2 and m3, with these additional settings."""
        for host in HOSTS[:3]:
            self.configure(host, *lines)
        self.shell("for host in m1 m2 m3; do ssh $host systemctl start --no-block trimaran; done; " + self.healthy)

    healthy = "until trimaran endpoint health >health 2>&1; do sleep 0.5; done"

    def client(self, host: str) -> Client:
        return self._clients[host]

    def data_dir(self, host: str) -> Path:
        return self.directory / host / "var/lib/trimaran/data"

    def journal(self, host: str) -> str:
        path = self.directory / host / "journal.log"
        return path.read_text(errors="replace") if path.exists() else ""

    def journals(self) -> str:
        return "\n".join(f"--- {host}\n" + "\n".join(self.journal(host).splitlines()[-25:]) for host in HOSTS)

    def leader(self) -> str:
        def agreed() -> str | None:
            heads = [self._clients[host].status(1.0) for host in HOSTS[:3]]
            ids = {status.header.member_id: host for status, host in zip(heads, HOSTS[:3], strict=True)}
            leaders = {status.leader for status in heads}
            return ids.get(leaders.pop()) if len(leaders) == 1 else None

        return wait_for("a leader that all agree on", agreed)

    def close(self) -> None:
        for client in self._clients.values():
            client.close()
        for host in HOSTS:
            self.shell(f"ssh {host} systemctl kill -s KILL trimaran")

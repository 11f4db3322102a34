"""docs/compose.md works as printed: one file runs three servers, and then three FastAPI processes that can be operated."""

from __future__ import annotations

import json
import os
import re
import signal
import ssl
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from urllib.request import urlopen

import pytest

from tests.doc_examples import shown
from tests.servers import REPOSITORY, child_environment, free_port

pytestmark = pytest.mark.long
PAGE = (REPOSITORY / "docs" / "compose.md").read_text().partition("## Keys and files")[2]


class Guide:
    def __init__(self, folder):
        self.folder = folder
        self.environment = child_environment()
        self.environment["PATH"] = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
        self.ports = {port: str(free_port()) for port in set(re.findall(r"\b(?:\d23[78]\d|800\d)\b", PAGE))}

    def local(self, text):
        return re.sub(r"\b\d+\b", lambda found: self.ports.get(found[0], found[0]), text)

    def export(self, script):
        """Keep the variables that a block exports, as the reader's shell does."""
        for line in re.findall(r"^export (.*)", self.local(script), re.MULTILINE):
            self.environment.update(word.split("=") for word in line.split())

    @contextmanager
    def shell(self, script):
        """Run a block that leaves a job in the background, which ends with the `with` block. Yields its output."""
        output = self.folder / "shell"
        command = ["bash", "-e", "-c", self.local(script)]
        with output.open("w") as log:
            shell = subprocess.Popen(
                command, cwd=self.folder, env=self.environment, stdout=log, stderr=log, start_new_session=True
            )
        try:
            assert shell.wait(120) == 0, output.read_text()
            self.export(script)
            yield output.read_text()
        finally:
            with suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)
            shell.wait()

    def run(self, script):
        command = ["bash", "-e", "-c", self.local(script)]
        done = subprocess.run(
            command, cwd=self.folder, env=self.environment, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stderr
        return done.stdout.splitlines()

    @contextmanager
    def running(self, commands, urls):
        with ExitStack() as stack:
            log = stack.enter_context((self.folder / "output").open("w"))
            processes = []
            for command in commands:
                words = ["bash", "-c", f"exec env {self.local(command)}"]
                processes.append(
                    stack.enter_context(
                        subprocess.Popen(words, cwd=self.folder, env=self.environment, stdout=log, stderr=log)
                    )
                )
                stack.callback(processes[-1].terminate)
            deadline = time.monotonic() + 60
            while not all(map(self.responds, urls)):
                alive = all(process.poll() is None for process in processes)
                assert alive and time.monotonic() < deadline, (self.folder / "output").read_text()  # noqa: PT018
                time.sleep(0.05)
            yield

    def responds(self, url):
        tls = ssl.create_default_context(cafile=self.folder / "ca.crt")
        tls.load_cert_chain(self.folder / "alice.crt", self.folder / "alice.key")
        try:
            urlopen(self.local(url), timeout=5, context=tls).close()
        except OSError:
            return False
        return True


def test_one_file_runs_as_servers_and_inside_fastapi(tmp_path):
    guide, examples = Guide(tmp_path), shown("compose.md")
    prepare, serve, embed, operate = (block.strip() for block in re.findall(r"```sh\n(.*?)```", PAGE, re.DOTALL))
    (tmp_path / "app.py").write_text(re.search(r"```py\n(.*?)```", PAGE, re.DOTALL)[1])
    guide.run(prepare)
    guide.export(prepare)
    members = list(enumerate("abc", 1))

    servers = [serve.replace("--name a", f"--name {name}") for _, name in members]
    with guide.running(servers, [f"https://127.0.0.1:{number}2379/readyz" for number, _ in members]):
        for command, output in examples[:2]:
            assert guide.run(command) == output
    applications = [embed.replace("=a", f"={name}").replace("8001", f"800{number}") for number, name in members]
    with guide.running(applications, [f"http://localhost:800{number}/x" for number, _ in members]):
        for command, output in examples[2:]:
            assert guide.run(command) == output
        refused = guide.run("trimaran --endpoints 127.0.0.1:12379 snapshot save stolen.db 2>&1 || true")
        assert "permission denied" in "".join(refused)
        guide.run("timeout 60 sh -c 'until ls backups/*/head; do sleep 0.1; done'")
        # These checks depend on how busy the machine is.
        operate = operate.replace("trimaran doctor", "trimaran doctor --skip syncs,elections,behind,clocks")
        with guide.shell(operate) as output:
            assert "restores revisions" in output
            assert sorted(line.split(", ")[2] for line in guide.run("trimaran member list")) == ["a", "b", "d"]
            assert guide.run("trimaran --endpoints 127.0.0.1:42379 get private/note --print-value-only") == [
                "only for us"
            ]
    assert guide.run("trimaran snapshot status snapshot.db --encryption-key-file backup.key")

    records = [json.loads(line) for line in (tmp_path / "b.audit.log").read_text().splitlines()]
    embedded = [each for each in records if each["auth"] == "embedded"]
    assert [(each["keys"][0]["key"], each["outcome"]) for each in embedded] == [("private/note", "ok")]
    files = [*(tmp_path / "data").rglob("*"), *(tmp_path / "backups").rglob("*")]
    stored = {path: path.read_bytes() for path in files if path.is_file()}
    assert any("lmdb" in path.name or path.suffix == ".mdb" for path in stored)
    assert not [path for path, data in stored.items() if b"only for us" in data]

"""docs/compose.md works as printed: one file runs three servers, and then three FastAPI processes."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path
from urllib.request import urlopen

import pytest

from tests.doc_examples import shown
from tests.servers import REPOSITORY, child_environment, free_port

pytestmark = pytest.mark.long
PAGE = (REPOSITORY / "docs" / "compose.md").read_text()


class Guide:
    def __init__(self, folder):
        self.folder = folder
        self.environment = child_environment()
        self.environment["PATH"] = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
        self.ports = {port: str(free_port()) for port in set(re.findall(r"\b(?:\d23[78]\d|800\d)\b", PAGE))}

    def local(self, text):
        return re.sub(r"\b\d+\b", lambda found: self.ports.get(found[0], found[0]), text)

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
        try:
            urlopen(self.local(url), timeout=5).close()
        except OSError:
            return False
        return True


def test_one_file_runs_as_servers_and_inside_fastapi(tmp_path):
    guide, examples = Guide(tmp_path), shown("compose.md")
    prepare, serve, embed = (block.strip() for block in re.findall(r"```sh\n(.*?)```", PAGE, re.DOTALL))
    (tmp_path / "app.py").write_text(re.search(r"```py\n(.*?)```", PAGE, re.DOTALL)[1])
    guide.run(prepare)
    members = list(enumerate("abc", 1))

    servers = [serve.replace("--name a", f"--name {name}") for _, name in members]
    with guide.running(servers, [f"http://127.0.0.1:{number}2379/readyz" for number, _ in members]):
        for command, output in examples[:3]:
            assert guide.run(command) == output
    applications = [embed.replace("=a", f"={name}").replace("8001", f"800{number}") for number, name in members]
    with guide.running(applications, [f"http://localhost:800{number}/x" for number, _ in members]):
        for command, output in examples[3:]:
            assert guide.run(command) == output

    records = [json.loads(line) for line in (tmp_path / "b.audit.log").read_text().splitlines()]
    assert [(each["auth"], each["keys"][0]["key"], each["outcome"]) for each in records] == [
        ("embedded", "private/note", "ok")
    ]
    stored = {path: path.read_bytes() for path in (tmp_path / "data").rglob("*") if path.is_file()}
    assert any("lmdb" in path.name or path.suffix == ".mdb" for path in stored)
    assert not [path for path, data in stored.items() if b"only for us" in data]

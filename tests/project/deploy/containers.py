"""Runs containers' commands as local processes: each HOST:PORT becomes a loopback port, and each mount a directory."""

import json
import os
import re
import shlex
import subprocess
import sys
from collections import defaultdict
from functools import partial

from tests.servers import REPOSITORY, Server, child_environment, free_port
from tests.system.cluster.harness import wait_for

WITHIN_S = 120
_ADDRESS = re.compile(r"(?<=://)([\w.-]+):(2379|2380|2381)\b")


def image_environment():
    lines = (REPOSITORY / "deploy" / "Containerfile").read_text().splitlines()
    return dict(line.removeprefix("ENV ").split("=", 1) for line in lines if line.startswith("ENV TRIMARAN_"))


def image_instruction(name):
    """The text after the instruction's name."""
    return (REPOSITORY / "deploy" / "Containerfile").read_text().partition(f"\n{name} ")[2].splitlines()[0]


def _install_programs(directory):
    directory.mkdir(parents=True)
    for name, command in {"python": [sys.executable], "trimaran": [sys.executable, "-m", "trimaran"]}.items():
        (directory / name).write_text(f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n')
        (directory / name).chmod(0o755)


class Containers:
    """`resolve` maps a host name to the name of a container. Use as a context manager, which kills them all."""

    def __init__(self, directory, resolve):
        self.directory = directory
        self.running = {}
        self._resolve = resolve
        self._ports = defaultdict(free_port)
        _install_programs(directory / "bin")
        # The socket's path is relative to each container's own working directory.
        local = {"PATH": f"{directory / 'bin'}:{os.environ['PATH']}", "TRIMARAN_HEALTH_SOCKET": "health.sock"}
        self._image_environment = image_environment() | local

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for name, server in self.running.items():
            server.kill()
            sys.stderr.write(f"--- {name}\n{server.log_tail()}")

    def address(self, name, port):
        return f"127.0.0.1:{self._ports[name, port]}"

    def localize(self, name, mounts, text):
        """`text` as the container `name` needs it. `mounts` maps paths in the container to local directories."""

        def local_address(match):
            host = name if match[1] in ("0.0.0.0", "127.0.0.1") else self._resolve(match[1])
            return self.address(host, int(match[2]))

        paths = "|".join(map(re.escape, mounts))
        text = re.sub(rf'(?<![^="])({paths})(?=/)', lambda match: str(mounts[match[1]]), text)
        return _ADDRESS.sub(local_address, text)

    def start(self, name, command, environment, mounts):
        localize = partial(self.localize, name, mounts)
        environment = self._image_environment | environment
        server = Server(
            "trimaran",
            list(map(localize, command)),
            f"http://{self.address(name, 2379)}",
            self.directory / "containers" / name,
            environment={key: value if key == "PATH" else localize(value) for key, value in environment.items()},
        )
        self.running[name] = server
        server.launch()
        return server

    def health_check(self, name):
        """Runs the image's health check in the container."""
        server = self.running[name]
        return subprocess.run(
            json.loads(image_instruction("HEALTHCHECK").partition("CMD ")[2]),
            env=child_environment() | server.environment,
            cwd=server.directory,
            capture_output=True,
            text=True,
            timeout=WITHIN_S,
            check=False,
        )

    def stop(self, name):
        process = self.running[name].process
        self.running[name].stop()
        assert process.returncode == 0
        del self.running[name]

    def wait_until(self, name, ready):
        """Like the restart policies, restarts containers that exit. An exit code other than 0 fails the test."""

        def check():
            for server in self.running.values():
                if (code := server.process.poll()) is not None:
                    assert code == 0, server.log_tail()
                    server.kill()
                    server.launch()
            return ready()

        wait_for(f"{name} is ready", check, WITHIN_S)

"""Runs the commands of a cluster from `trimaran cluster init`, as an operator would."""

import os
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

from tests.servers import child_environment

#: The skipped checks depend on how busy the machine is.
DOCTOR = "trimaran doctor --skip syncs,elections,behind,clocks"
HEALTHY = "No problems found on 3 members.\n"


def shell(folder, script, code=0):
    path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
    environment = child_environment() | {"PATH": path, "ETCDCTL_COMMAND_TIMEOUT": "30s", "ETCDCTL_DIAL_TIMEOUT": "30s"}
    done = subprocess.run(
        ["bash", "-ec", script], cwd=folder, env=environment, capture_output=True, text=True, check=False
    )
    assert done.returncode == code, done.stdout + done.stderr
    return done.stderr if code else done.stdout


def as_root(folder, script, code=0):
    return shell(folder, f". client/env; {script}", code)


@contextmanager
def started(folder, **variables):
    command = [sys.executable, "-m", "trimaran", "cluster", "run", folder]
    environment = child_environment() | variables
    with subprocess.Popen(
        command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as runner:
        try:
            yield runner
        finally:
            runner.terminate()
            runner.wait()


def read_until(runner, text="Ready."):
    output = ""
    while text not in output:
        line = runner.stdout.readline()
        assert line, output
        output += line
    return output

"""A forked server behaves like one with its own interpreter, and is only used where that holds."""

import signal
import subprocess
import sys

import pytest

from tests import servers
from tests.fork_server import COMMAND, Forked, ForkServer

pytestmark = [pytest.mark.long, pytest.mark.skipif(sys.platform != "linux", reason="servers are forked only on Linux")]


@pytest.mark.parametrize("flags", [["--version"], ["serve", "--config-file", "missing.toml"]])
def test_output_and_exit_code_equal_those_of_a_new_interpreter(flags, tmp_path):
    results = []
    for may_fork in (True, False):
        server = servers.Server("trimaran", [*COMMAND, *flags], "", tmp_path / str(may_fork), may_fork=may_fork)
        server.launch()
        assert isinstance(server.process, Forked) == may_fork
        results.append((server.process.wait(), server.log_tail()))
        server.kill()
    assert results[0] == results[1]


@pytest.mark.parametrize(
    ("number", "code"), [(signal.SIGTERM, 0), (signal.SIGINT, 0), (signal.SIGKILL, -signal.SIGKILL)]
)
def test_signal_ends_a_forked_server(number, code, tmp_path):
    with servers.running(servers.trimaran(tmp_path)) as server:
        assert isinstance(server.process, Forked)
        with pytest.raises(subprocess.TimeoutExpired):
            server.process.wait(0)
        server.process.send_signal(number)
        assert server.process.wait() == code


def test_another_command_or_environment_needs_a_new_interpreter():
    forks = ForkServer({"A": "1"})
    assert forks.can_run([*COMMAND, "serve"], {"A": "1", "PYTEST_CURRENT_TEST": "any"})
    assert not forks.can_run(["sh", *COMMAND, "serve"], {"A": "1"})
    assert not [each for each in ({}, {"A": "2"}, {"A": "1", "B": ""}) if forks.can_run([*COMMAND, "serve"], each)]

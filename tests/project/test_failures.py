"""A failed test prints the command that repeats it, and keeps what is needed to explain it."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.build import REPOSITORY

pytestmark = [pytest.mark.long, pytest.mark.source]  # on the compiled build, each command would build a wheel

SAMPLES = """
import gc, os, sys, tempfile
from pathlib import Path

import pytest
from hypothesis import Phase, given, settings, strategies as st
from hypothesis.stateful import RuleBasedStateMachine, rule

from tests import servers
from tests.evidence import scratch
from tests.seeds import fault_seed
from tests.system.cluster.harness import wait_for

SEED = fault_seed()
HERE = Path(__file__).parent
RANDOM = settings(phases=[Phase.generate], database=None, derandomize=False)
STUCK = "import time\\ndef stuck_here(): print('started'); time.sleep(600)\\nstuck_here()"
held = []

def fail(name, value):
    (HERE / name).write_text(str(value))
    raise AssertionError

@pytest.mark.parametrize("words", ["it's two"])
def test_seeded(words): fail("seeded", (SEED, os.environ["TRIMARAN_ROUNDS"]))

@RANDOM
@given(st.binary(min_size=16, max_size=16))
def test_property(data):
    if len(set(data)) > 8: fail("property", data)

class Machine(RuleBasedStateMachine):
    @rule(data=st.binary(min_size=16, max_size=16))
    def step(self, data):
        if len(set(data)) > 8: fail("machine", data)

TestMachine = Machine.TestCase
TestMachine.settings = RANDOM

def test_leaks():
    print("opening a file for a snapshot")
    held.append(tempfile.TemporaryFile())

def test_between(): pass

def test_finds_the_leak():
    held.clear()
    gc.collect()

def test_start_times_out(monkeypatch):
    with scratch("start-", HERE) as directory:
        server = servers.Server("trimaran", [sys.executable, "-c", STUCK], f"http://127.0.0.1:{servers.free_port()}", directory)
        server.launch()
        wait_for("the start", lambda: "started" in server.log_tail())
        monkeypatch.setattr(servers, "HEALTHY_WITHIN_S", 0)
        server.wait_healthy()

@pytest.fixture
def directory():
    with scratch("fixture-", HERE) as made:
        (made / "stopped.log").write_text("last words of a stopped member")
        yield made

def test_fails_with_a_fixture(directory): raise AssertionError

def test_passes():
    with scratch("passed-", HERE) as directory:
        (directory / "server.log").touch()
"""


def shell(command, folder, **variables):
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(("TRIMARAN_", "PYTEST_"))}
    variables |= {"PYTHONPATH": str(REPOSITORY), "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    done = subprocess.run(command, shell=True, cwd=folder, env=inherited | variables, capture_output=True, text=True)
    assert done.returncode == pytest.ExitCode.TESTS_FAILED, done.stdout + done.stderr
    return done.stdout


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    folder = tmp_path_factory.mktemp("samples")
    (folder / "test_samples.py").write_text(SAMPLES)
    (folder / "pytest.ini").write_text("[pytest]\naddopts = -p tests.conftest\nfilterwarnings = error\n")
    return folder


@pytest.fixture(scope="module")
def output(folder):
    return shell("python -m pytest -n 1 --costs 5", folder, TRIMARAN_ROUNDS="7")


def command_for(test, output):
    (command,) = [
        line for line in output.partition("to repeat the failures")[2].splitlines() if " -m " in line and test in line
    ]
    return command


@pytest.mark.parametrize(
    ("test", "file"), [("test_seeded", "seeded"), ("test_property", "property"), ("TestMachine", "machine")]
)
def test_printed_command_fails_with_the_same_input(folder, output, test, file):
    first = (folder / file).read_text()
    (folder / file).unlink()
    assert "1 failed" in shell(command_for(test, output), folder)
    assert (folder / file).read_text() == first


def test_unclosed_file_is_traced_to_the_test_that_opened_it(folder, output):
    assert re.search(r"was left open by test_samples.py::test_leaks -*\nopening a file for a snapshot", output)
    assert "ResourceWarning: unclosed file" in shell(command_for("test_finds_the_leak", output), folder)


def test_start_that_times_out_keeps_its_log_with_the_stack(folder, output):
    (log,) = folder.glob("start-*/server.log")
    assert "in stuck_here" in log.read_text()
    assert f"end of {log}" in output


def test_directory_of_a_fixture_is_kept_only_after_a_failure(folder, output):
    assert "last words of a stopped member" in output.partition(f"end of {next(folder.glob('fixture-*/*.log'))}")[2]
    assert not list(folder.glob("passed-*"))


def test_costs_are_listed_by_file(output):
    (cpu_s,) = re.findall(r"^ *([\d.]+) s +[\d.]+ s  test_samples.py$", output, re.MULTILINE)
    assert float(cpu_s) > 0

"""`--costs` charges each case for the processes that work for it."""

import json
import os
import shutil
import subprocess
import sys

import pytest

from tests.build import REPOSITORY
from tests.shards import Cost, read_costs, write_costs

pytestmark = [pytest.mark.long, pytest.mark.skipif(sys.platform != "linux", reason="only Linux has subreapers")]

#: Each sample uses this much CPU time by its own clock, so the test does not depend on the machine's speed.
WORK_S = 0.3
SAMPLES = f"""
import os, subprocess, sys, time
import pytest

WORK = "import time\\nwhile time.process_time() < {WORK_S}: pass\\n"

def test_child():
    subprocess.run([sys.executable, "-c", WORK], check=True)

def test_orphan():
    orphan = "import os; os.fork() and os._exit(0); os.setsid(); print(os.getpid())\\n"
    pid = int(subprocess.check_output([sys.executable, "-c", orphan + WORK]))
    # A process that is reaped during a measurement is charged to the next case.
    deadline = time.monotonic() + 60
    while os.path.exists(f"/proc/{{pid}}"):
        assert time.monotonic() < deadline, "the orphan was not reaped"
        time.sleep(0.01)

@pytest.fixture(scope="session")
def server():
    command = [sys.executable, "-c", WORK + "print(flush=True); import sys; sys.stdin.read()"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        yield process

def test_server_that_keeps_running(server):
    server.stdout.readline()

def test_failing():
    assert False
"""


def run_pytest(folder, *arguments):
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    command = [sys.executable, "-m", "pytest", "-p", "tests.costs", *arguments]
    done = subprocess.run(
        command, cwd=folder, env=environment | {"PYTHONPATH": str(REPOSITORY)}, capture_output=True, text=True
    )
    return done.stdout + done.stderr


def test_children_orphans_and_shared_servers_are_measured(tmp_path):
    (tmp_path / "test_samples.py").write_text(SAMPLES)
    assert "1 failed, 3 passed" in run_pytest(tmp_path, "--costs=5")
    measured = json.loads((tmp_path / ".pytest_cache/v/trimaran/cpu_s").read_text())
    assert [case.partition("::")[2] for case in sorted(measured)] == [
        "test_child",
        "test_orphan",
        "test_server_that_keeps_running",
    ]
    assert min(measured.values()) > WORK_S / 2  # the kernel reports whole ticks


def test_only_files_whose_cases_have_all_passed_are_recorded(tmp_path):
    for folder in ("tests", "docs"):
        (tmp_path / folder).mkdir()
    (tmp_path / "tests/__init__.py").touch()  # this package hides the checkout's
    for module in ("build", "changed", "costs", "reaper", "selection", "shards"):
        shutil.copy(REPOSITORY / f"tests/{module}.py", tmp_path / "tests")
    (tmp_path / "docs/guarantees.md").write_text("<!-- test_orphan -->")
    (tmp_path / "tests/test_failing.py").write_text("def test_passing(): pass\ndef test_failing(): assert False\n")
    (tmp_path / "tests/test_passing.py").write_text(SAMPLES.partition("def test_failing")[0])
    record = tmp_path / "tests/costs.txt"
    write_costs(dict.fromkeys(["tests/test_deleted.py", "tests/test_failing.py"], Cost(9.0, 0.0, 60)), record)

    run_pytest(tmp_path, "-p", "tests.selection", "--costs=5")
    assert "not recorded: tests/test_failing.py" in run_pytest(tmp_path, "-p", "tests.selection", "--record-costs")
    recorded = read_costs(record)
    total_s, promised_s, other_cases = recorded.pop("tests/test_passing.py")
    assert WORK_S / 2 < promised_s < total_s
    assert other_cases == 2
    assert recorded == {"tests/test_failing.py": Cost(9.0, 0.0, 60)}

"""A pytest plugin that runs each mutation's test without its bug and with it.

The tests are collected once. Each run is a forked process, so a bug cannot affect a later run.
"""

from __future__ import annotations

import gc
import json
import os
import subprocess
import sys
import traceback
from collections.abc import Generator
from contextlib import nullcontext
from pathlib import Path
from typing import Final, NamedTuple

import pytest

from tests.build import REPOSITORY
from tests.system.mutations.inject import Mutation, load, mutated

PASSED: Final = "passed"
#: An assertion in the test failed. Anything else, such as a timeout, a skip or a broken fixture, is an ERROR.
FAILED: Final = "failed"
ERROR: Final = "error"
_TEST_TIMEOUT_S: Final = 30


class Outcome(NamedTuple):
    kind: str
    details: str = ""


class Outcomes(NamedTuple):
    without_bug: Outcome
    with_bug: Outcome


def run_mutations(data: Path, directory: Path, root: Path = REPOSITORY) -> dict[str, Outcomes]:
    """Run the mutations of a data file in a new pytest process. Their test IDs are relative to `root`."""
    files = {mutation.test.partition("::")[0] for mutation in load(data).values()}
    results = directory / "results.json"
    command = [sys.executable, "-m", "pytest", "-q", "-p", __name__, "-p", "no:cacheprovider", f"--rootdir={root}"]
    command += [f"--mutations={data}", f"--mutation-results={results}", f"--basetemp={directory / 'tmp'}"]
    command += [f"--timeout={_TEST_TIMEOUT_S}", "--tb=native"]  # the other styles parse each file of a traceback
    command += sorted(str(root / file) for file in files if (root / file).is_file())
    done = subprocess.run(command, cwd=REPOSITORY, capture_output=True, text=True, check=False)
    assert results.exists(), done.stdout + done.stderr
    return {name: Outcomes(*map(Outcome._make, pair)) for name, pair in json.loads(results.read_text()).items()}


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--mutations", type=Path)
    parser.addoption("--mutation-results", type=Path)


@pytest.hookimpl(tryfirst=True)
def pytest_runtestloop(session: pytest.Session) -> bool:
    items = {item.nodeid: item for item in session.items}
    mutations = load(session.config.option.mutations)
    gc.freeze()  # a collection in a child would otherwise copy the whole heap
    results = {name: _outcomes(mutation, items.get(mutation.test)) for name, mutation in mutations.items()}
    session.config.option.mutation_results.write_text(json.dumps(results))
    return True


def _outcomes(mutation: Mutation, item: pytest.Item | None) -> Outcomes:
    if item is None:
        problem = "was not collected: it does not exist, or its file cannot be imported"
    elif item.get_closest_marker("long") or item.get_closest_marker("source"):
        problem = "is marked long or source: name a quick test that runs on both builds"
    else:
        return Outcomes(_run_forked(item, None), _run_forked(item, mutation))
    error = Outcome(ERROR, f"{mutation.test} {problem}")
    return Outcomes(error, error)


def _run_forked(item: pytest.Item, mutation: Mutation | None) -> Outcome:
    reader, writer = os.pipe()
    child = os.fork()
    if child == 0:
        try:
            with open(writer, "w") as pipe:
                json.dump(_run(item, mutation), pipe)
        finally:
            os._exit(0)
    os.close(writer)
    with open(reader) as pipe:
        reported = pipe.read()
    code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    return Outcome(*json.loads(reported)) if reported else Outcome(ERROR, f"the test's process exited with {code}")


def _run(item: pytest.Item, mutation: Mutation | None) -> Outcome:
    recorder = _Recorder()
    item.config.pluginmanager.register(recorder)
    try:
        with mutated(mutation) if mutation else nullcontext():
            item.ihook.pytest_runtest_protocol(item=item, nextitem=None)
    except Exception:
        return Outcome(ERROR, traceback.format_exc())
    return recorder.outcome


class _Recorder:
    def __init__(self) -> None:
        self.outcome = Outcome(PASSED)

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_makereport(
        self, call: pytest.CallInfo[None]
    ) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        if not report.passed and self.outcome.kind == PASSED:
            detected = report.failed and call.when == "call" and call.excinfo and _is_assertion(call.excinfo.value)
            self.outcome = Outcome(FAILED if detected else ERROR, report.longreprtext)
        return report


def _is_assertion(error: BaseException) -> bool:
    """`pytest.raises` and pytest-timeout fail with the same exception type."""
    if isinstance(error, pytest.fail.Exception):
        return str(error).startswith("DID NOT RAISE")
    return isinstance(error, AssertionError)

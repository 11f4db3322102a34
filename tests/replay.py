"""A pytest plugin that ends a run with the command that repeats each failure.

The command has the build, the variables that set seeds and rounds, and the example of a property test. Hypothesis's
own seed would not do: it also draws constants from the imported modules, which differ when a test runs alone.
"""

import os
import re
import shlex
import sys
import traceback

import hypothesis
import pytest

from tests import build
from tests.leaks import SUSPECTS
from tests.seeds import SEED_VARIABLE

_EXAMPLE = re.compile(r"@reproduce_failure\('([^']+)', b'([^']+)'\)")
#: Read before any test can change them.
_VARIABLES = {name: value for name, value in os.environ.items() if re.fullmatch("CI|TRIMARAN_.*", name)}
#: They name the files of one CI run. `python -m tests.compiled` builds its own.
_NOT_REPEATED = {build.SITE_VARIABLE, "TRIMARAN_TEST_WHEEL"}


def pytest_addoption(parser):
    parser.addoption("--example", metavar="VERSION:BLOB", help="run a property test with this example of Hypothesis")


def pytest_collection_modifyitems(config, items):
    if config.option.example is None:
        return
    version, _, blob = config.option.example.partition(":")
    for item in items:
        test = getattr(item.function, "_hypothesis_state_machine_class", item.function)
        hypothesis.reproduce_failure(version, blob.encode())(test)


@pytest.hookimpl(wrapper=True, tryfirst=True)  # so it ends after the hook of tests/leaks.py
def pytest_runtest_makereport(item, call):
    report = yield
    if report.failed:
        report.replay = _command(item, call)  # xdist passes attributes on
    return report


def _command(item, call):
    variables = dict(_VARIABLES)
    if (seed := getattr(item.module, "SEED", None)) is not None:
        variables[SEED_VARIABLE] = str(seed)
    settings = [f"{name}={shlex.quote(variables[name])}" for name in sorted(variables.keys() - _NOT_REPEATED)]
    words = ["tests.compiled" if build.is_compiled() else "pytest"]
    words += dict.fromkeys([*item.stash.get(SUSPECTS, []), item.nodeid])
    if call.excinfo and (found := _EXAMPLE.search("".join(traceback.format_exception(call.excinfo.value)))):
        words.append(f"--example={found[1]}:{found[2]}")
    python = "python" if "CI" in variables else sys.executable  # CI removes its environments
    return " ".join([*settings, shlex.join([python, "-m", *words])])


def pytest_terminal_summary(terminalreporter):
    reports = terminalreporter.getreports("failed") + terminalreporter.getreports("error")
    commands = dict.fromkeys(report.replay for report in reports if hasattr(report, "replay"))
    if commands:
        terminalreporter.section("to repeat the failures")
        terminalreporter.line("\n".join(commands))

"""A pytest plugin: `--costs N` lists the N test files that used the most CPU time.

A run on two cores is limited by CPU time, whereas a file's duration mostly shows how busy the other workers were.
A child process is charged to the test that waits for it to exit.
"""

import os
from collections import defaultdict

import pytest

_CPU_AT_START = pytest.StashKey[float]()


def pytest_addoption(parser):
    parser.addoption(
        "--costs", type=int, default=0, metavar="N", help="list the N test files that used the most CPU time"
    )


def _cpu_s():
    return sum(os.times()[:4])


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol(item):
    item.stash[_CPU_AT_START] = _cpu_s()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    report = yield
    report.cpu_s = _cpu_s() - item.stash[_CPU_AT_START] if call.when == "teardown" else 0.0
    return report


def pytest_terminal_summary(terminalreporter, config):
    if not config.option.costs:
        return
    cpu_s, duration_s = defaultdict(float), defaultdict(float)
    for report in (each for group in terminalreporter.stats.values() for each in group if hasattr(each, "cpu_s")):
        cpu_s[report.fspath] += report.cpu_s
        duration_s[report.fspath] += report.duration
    terminalreporter.section(f"CPU time and duration by file; {sum(cpu_s.values()):.0f} s of CPU time in all")
    for file in sorted(cpu_s, key=cpu_s.get, reverse=True)[: config.option.costs]:
        terminalreporter.line(f"{cpu_s[file]:6.1f} s {duration_s[file]:6.1f} s  {file}")

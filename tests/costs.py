"""A pytest plugin: `--costs N` measures the CPU time of each case, and lists the N most expensive files.

A run on two cores is limited by CPU time, whereas a duration mostly shows how busy the other workers were. On Linux, a
case is charged for all processes below its worker, including shared servers and orphans. Elsewhere, it is charged only for
the children that it waits for. The newest measurement of each passed case stays in pytest's cache, for `--record-costs`.
"""

import os
import shlex
import sys
from collections import defaultdict
from contextlib import suppress
from glob import glob
from pathlib import Path

import pytest

_REAPER = Path(__file__).with_name("reaper.py")
_CACHE_KEY = "trimaran/cpu_s"
_CPU_SO_FAR = pytest.StashKey[float]()
_IS_LINUX = os.path.exists(f"/proc/self/task/{os.getpid()}/children")


def measured(config):
    """CPU seconds by node ID."""
    return config.cache.get(_CACHE_KEY, {})


def pytest_addoption(parser):
    parser.addoption("--costs", type=int, default=0, metavar="N", help="measure CPU time, and list the top N files")


@pytest.hookimpl(wrapper=True)  # before xdist reads its options
def pytest_cmdline_main(config):
    if config.option.costs and not config.option.numprocesses and not hasattr(config, "workerinput"):
        config.option.numprocesses = 1  # only a worker can run below the reaper
    return (yield)


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_setupnodes(config, specs):
    if config.option.costs and _IS_LINUX:
        for spec in specs:
            spec.python = shlex.join([sys.executable, str(_REAPER), sys.executable])


def _cpu_s():
    return _tree_ticks(os.getppid()) / os.sysconf("SC_CLK_TCK") if _IS_LINUX else sum(os.times()[:4])


def _tree_ticks(pid):
    """The CPU time of a process and of its descendants, whether they still run or were waited for (proc_pid_stat(5))."""
    try:
        ticks = sum(map(int, Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[11:15]))
    except (FileNotFoundError, ProcessLookupError):  # it has just exited, and the next reading has it in its parent
        return 0
    children = []
    for listing in glob(f"/proc/{pid}/task/*/children"):
        with suppress(FileNotFoundError, ProcessLookupError):  # the thread has just ended
            children += Path(listing).read_text().split()
    return ticks + sum(map(_tree_ticks, children))


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol(item):
    if item.config.option.costs and _CPU_SO_FAR not in item.config.stash:
        item.config.stash[_CPU_SO_FAR] = _cpu_s()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    report = yield
    if item.config.option.costs and call.when == "teardown":
        before = item.config.stash[_CPU_SO_FAR]
        item.config.stash[_CPU_SO_FAR] = now = max(before, _cpu_s())
        report.cpu_s = now - before  # xdist passes attributes on
    return report


def pytest_terminal_summary(terminalreporter, config):
    if not config.option.costs or hasattr(config, "workerinput"):
        return
    reports = [each for group in terminalreporter.stats.values() for each in group if hasattr(each, "when")]
    reports = [each for each in reports if each.when in ("setup", "call", "teardown")]
    failed = {each.nodeid for each in reports if each.failed}
    passed = {each.nodeid: round(each.cpu_s, 2) for each in reports if hasattr(each, "cpu_s")}
    config.cache.set(_CACHE_KEY, measured(config) | {case: passed[case] for case in passed.keys() - failed})
    cpu_s, duration_s = defaultdict(float), defaultdict(float)
    for report in reports:
        cpu_s[report.fspath] += getattr(report, "cpu_s", 0.0)
        duration_s[report.fspath] += report.duration
    terminalreporter.section(f"CPU time and duration by file; {sum(cpu_s.values()):.0f} s of CPU time in all")
    for file in sorted(cpu_s, key=cpu_s.get, reverse=True)[: config.option.costs]:
        terminalreporter.line(f"{cpu_s[file]:6.1f} s {duration_s[file]:6.1f} s  {file}")

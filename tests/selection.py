"""A pytest plugin with the options by which `.ci/run` selects tests. Without them, pytest runs every test that it is given.

`--part NAME` keeps the cases of a part (shards.py), and `--step NAME` those that need one build and one kind of scheduling.
Each case is in exactly one part and one step. `--record-costs` writes the costs that determine the parts.
Tests marked `source` are deselected on the compiled build.
"""

import re
from collections import defaultdict
from functools import cache

import pytest

from tests import build, costs
from tests.build import REPOSITORY
from tests.shards import ALWAYS, SHARDS, Cost, Rotation, promised_cases, read_costs, write_costs

#: A case marked `source` or `cluster` is in that step.
STEPS = ("source", "cluster", "main")
PART = pytest.StashKey[str]()


def pytest_addoption(parser):
    parts = (ALWAYS, *rotation().cost_s)
    parser.addoption("--part", action="append", choices=parts, help="run only this part; can be repeated")
    parser.addoption("--step", choices=STEPS, help="run only the tests of this step of .ci/run")
    parser.addoption(
        "--record-costs", action="store_true", help="run nothing, but write what --costs has measured to costs.txt"
    )


def pytest_configure(config):
    if config.option.record_costs:
        config.option.collectonly, config.option.verbose = True, -2
    if (config.option.part or config.option.record_costs) and any("::" in each for each in config.args):
        raise pytest.UsageError("--part and --record-costs need whole files: give files or folders, not single tests")


@cache
def promised_names():
    """The names of the test functions in the comments of docs/guarantees.md."""
    return frozenset(re.findall(r"\btest_\w+", (REPOSITORY / "docs" / "guarantees.md").read_text()))


@cache
def rotation():
    return Rotation(read_costs())


def step_of(item):
    return next((step for step in STEPS[:2] if item.get_closest_marker(step)), "main")


def may_have_tests(path, parts, step):
    """Whether a run has to collect this file. Collecting all files takes each worker twenty seconds."""
    if step in STEPS[:2] and f"mark.{step}" not in path.read_text():
        return False
    return not parts or ALWAYS in parts or not set(parts).isdisjoint(rotation().parts_of.get(_name(path), ()))


def pytest_ignore_collect(collection_path, config):
    if collection_path.match("test_*.py") and not may_have_tests(
        collection_path, config.option.part, config.option.step
    ):
        return True
    return None


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config, items):
    """Assigns the parts before any hook deselects or reorders cases, so that no option moves a case to another part."""
    parts, step = config.option.part, config.option.step
    files = _by_file(items) if parts or config.option.record_costs else {}
    for file, group in files.items():
        for item, part in zip(group, rotation().parts(file, _function_names(group), promised_names()), strict=True):
            item.stash[PART] = part
    if config.option.record_costs:
        _record(config, files)
    yield
    if build.is_compiled():
        _keep(config, items, lambda item: step_of(item) != "source")
    if step:
        _keep(config, items, lambda item: step_of(item) == step)
    if parts:
        _keep(config, items, lambda item: item.stash[PART] in parts)
        _start_expensive_files_first(items)


def pytest_sessionfinish(session, exitstatus):
    """A part need not have a case in every step. But without one in `main`, `always` or a shard was wrongly selected."""
    option = session.config.option
    if exitstatus != pytest.ExitCode.NO_TESTS_COLLECTED or not (option.part and option.step):
        return
    if option.step != "main" or {ALWAYS, *SHARDS}.isdisjoint(option.part):
        session.exitstatus = pytest.ExitCode.OK


def _start_expensive_files_first(items):
    """With `--no-loadscope-reorder`, no worker is then left alone at the end."""
    recorded = read_costs()

    def expected_s(file, group):
        total_s, promised_s, _ = recorded.get(file, Cost(0.0, 0.0, 0))
        parts, shards = {item.stash[PART] for item in group}, rotation().parts_of.get(file, [ALWAYS])
        return promised_s * (ALWAYS in parts) + (total_s - promised_s) * len(parts.intersection(shards)) / len(shards)

    files = sorted(_by_file(items).items(), key=lambda each: -expected_s(*each))
    items[:] = [item for _, group in files for item in group]


def _record(config, files):
    """Replace the row of each file whose cases have all been measured, and drop those of deleted files."""
    measured = costs.measured(config)
    recorded = {file: cost for file, cost in read_costs().items() if (REPOSITORY / file).exists()}
    reporter = config.pluginmanager.get_plugin("terminalreporter")
    for file, group in files.items():
        if missing := [item.nodeid for item in group if item.nodeid not in measured]:
            reporter.line(f"not recorded: {file}, because {missing[0]} has not passed with --costs")
            continue
        cpu_s = [measured[item.nodeid] for item in group]
        promised = promised_cases(_function_names(group), promised_names())
        recorded[file] = Cost(sum(cpu_s), sum(cpu_s[at] for at in promised), len(group) - len(promised))
    write_costs(recorded)


def _name(path):
    return path.relative_to(REPOSITORY).as_posix()


def _by_file(items):
    files = defaultdict(list)
    for item in items:
        files[item.nodeid.partition("::")[0]].append(item)
    return files


def _function_names(items):
    return [item.originalname for item in items]


def _keep(config, items, is_wanted):
    config.hook.pytest_deselected(items=[item for item in items if not is_wanted(item)])
    items[:] = filter(is_wanted, items)

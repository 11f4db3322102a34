"""`python -m tests.apps.testing.sim.reach`: how much of the product the simulator executes.

Only statements inside functions count, because an import executes the others. It needs the pure Python build.
"""

import ast
import multiprocessing
from collections import defaultdict
from concurrent.futures import ProcessPoolExecutor
from typing import NamedTuple

import click
from coverage import Coverage

from tests.build import IMPORT_DIRS, REPOSITORY
from trimaran_testing.sim.plan_types import RunSettings
from trimaran_testing.sim.run import run

FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)
#: The cluster sizes of consecutive seeds.
MEMBERS = (3, 5, 3, 4, 3, 1)


class Group(NamedTuple):
    """`paths` and `without` are prefixes of a module's path, which starts with its package."""

    name: str
    target_percent: int
    paths: tuple[str, ...]
    without: tuple[str, ...] = ()

    def has(self, module):
        return module.path.startswith(self.paths) and not module.path.startswith(self.without)


NOT_GRPC = ("gateway/", "metrics/", "http1", "h2web.py", "client_tls.py", "tracing.py")
GROUPS = (
    Group("kernel", 85, ("trimaran/",)),
    Group("client: remote", 75, ("trimaran_client/remote/",)),
    Group("client: recipes", 75, ("trimaran_client/recipes/",)),
    Group("gRPC path", 60, ("trimaran_etcd/", "trimaran_h2/"), tuple(f"trimaran_etcd/{each}" for each in NOT_GRPC)),
    Group("Lock and Election", 60, ("trimaran_concurrency/",)),
)


class Branch(NamedTuple):
    """An except handler or a raise statement. It was taken if `first_line` was executed."""

    line: int
    first_line: int
    function: str
    text: str


class Module(NamedTuple):
    """`statements` and `missed` are lines inside functions; `branches` are the error branches that were never taken."""

    path: str
    statements: set[int]
    missed: set[int]
    branches: list[Branch]


def source_files():
    """By their paths from the package on. The simulator itself is left out."""
    roots = [REPOSITORY / folder for folder in IMPORT_DIRS]
    return {
        file.relative_to(root).as_posix(): file
        for root in roots
        if root.name != "testing"
        for file in sorted(root.glob("trimaran*/**/*.py"))
    }


def _coverage():
    return Coverage(data_file=None, config_file=False, include=[str(file) for file in source_files().values()])


def run_seeds(seeds):
    """The executed lines by file, and the violations."""
    coverage, violations = _coverage(), []
    with coverage.collect():
        for seed in seeds:
            members = MEMBERS[seed % len(MEMBERS)]
            if violation := run(seed, RunSettings(members)).violation:
                violations.append(f"trimaran sim --seed {seed} --members {members}: {violation}")
    data = coverage.get_data()
    return {file: data.lines(file) for file in data.measured_files()}, violations


def analyze(files, executed):
    """A Module for each of `files`. `executed` has results of `run_seeds`."""
    coverage = _coverage()
    for lines in executed:
        coverage.get_data().add_lines(lines)
    for path, file in files.items():
        _, statements, _, missed, _ = coverage.analysis2(str(file))
        tree = ast.parse(file.read_text(encoding="utf-8"))
        functions = [node for node in ast.walk(tree) if isinstance(node, FUNCTIONS)]
        inside = {line for node in functions for line in range(node.body[0].lineno, node.end_lineno + 1)}
        missed = inside.intersection(missed)
        branches = [branch for branch in _error_branches(tree) if branch.first_line in missed]
        yield Module(path, inside.intersection(statements), missed, branches)


def _error_branches(parent, scope=()):
    for node in ast.iter_child_nodes(parent):
        if isinstance(node, ast.ExceptHandler):
            text = f"except {ast.unparse(node.type)}" if node.type else "except"
            yield Branch(node.lineno, node.body[0].lineno, ".".join(scope), text)
        elif isinstance(node, ast.Raise) and not (isinstance(parent, ast.ExceptHandler) and node is parent.body[0]):
            raised = node.exc.func if isinstance(node.exc, ast.Call) else node.exc
            yield Branch(
                node.lineno, node.lineno, ".".join(scope), f"raise {ast.unparse(raised)}" if raised else "raise"
            )
        yield from _error_branches(node, (*scope, node.name) if isinstance(node, (*FUNCTIONS, ast.ClassDef)) else scope)


def _percent(modules):
    total = sum(len(module.statements) for module in modules)
    return 100 * (1 - sum(len(module.missed) for module in modules) / total) if total else 100


def _row(name, modules):
    statements = sum(len(module.statements) for module in modules)
    branches = sum(len(module.branches) for module in modules)
    return f"{name:<52}{statements:>11}{_percent(modules):>8.1f} %{branches:>16}"


def _heading(name):
    return f"\n{name:<52}{'statements':>11}{'executed':>10}{'errors missed':>16}"


def report(modules, chosen):
    """The lines to print. `chosen` are the prefixes of the modules to show in detail."""
    detailed = [module for module in modules if module.path.startswith(chosen)]
    if detailed:
        yield "Error branches that were never taken:"
        for module in detailed:
            yield from (f"{module.path}:{each.line} {each.function}: {each.text}" for each in module.branches)
        yield _heading("file")
        yield from (_row(module.path, [module]) for module in detailed if module.missed)
    packages = defaultdict(list)
    for module in modules:
        packages[module.path.partition("/")[0]].append(module)
    yield _heading("package")
    yield from (_row(name, members) for name, members in sorted(packages.items()))
    yield _heading("group") + "  target"
    for group in GROUPS:
        members = list(filter(group.has, modules))
        verdict = "" if _percent(members) >= group.target_percent else "  not reached"
        yield f"{_row(group.name, members)}{group.target_percent:>6} %{verdict}"


@click.command()
@click.option("--seeds", default=60, type=click.IntRange(1), show_default=True, help="The number of seeds, from 0.")
@click.option("--jobs", default=1, type=click.IntRange(1), show_default=True, help="The number of processes.")
@click.option(
    "--package",
    "chosen",
    multiple=True,
    metavar="PATH",
    help="List the files and error branches of this package, folder or file, such as trimaran/raft. Repeatable. "
    "Default: the groups that have a target.",
)
def main(seeds, jobs, chosen):
    """Print the share of each package that the simulator executes, and the error branches that it never takes."""
    files = source_files()
    prefixes = tuple(path if path.endswith(".py") else path.rstrip("/") + "/" for path in chosen)
    for prefix in prefixes:
        if not any(path.startswith(prefix) for path in files):
            raise click.BadParameter(f"no source file is in {prefix}", param_hint="--package")
    batches = [range(seeds * job // jobs, seeds * (job + 1) // jobs) for job in range(jobs)]
    with ProcessPoolExecutor(jobs, multiprocessing.get_context("spawn")) as pool:
        results = list(pool.map(run_seeds, filter(None, batches)))
    modules = list(analyze(files, [lines for lines, _ in results]))
    targeted = tuple(module.path for module in modules if any(group.has(module) for group in GROUPS))
    click.echo("\n".join(report(modules, prefixes or targeted)))
    if violations := [each for _, found in results for each in found]:
        raise click.ClickException("some runs ended early:\n" + "\n".join(violations))


if __name__ == "__main__":
    main()

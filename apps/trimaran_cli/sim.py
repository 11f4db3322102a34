"""`trimaran sim`: simulates whole clusters with faults, in virtual time, one for each seed. See docs/simulator.md."""

from __future__ import annotations

import gc
import multiprocessing
import sys
import time
from collections.abc import Iterator
from concurrent.futures import FIRST_COMPLETED, Future, ProcessPoolExecutor, wait
from pathlib import Path
from typing import NamedTuple

import click

from trimaran.hooks.loader import PluginError, Plugins
from trimaran_cli.plugin_flags import PluginFlag
from trimaran_cli.storage_flags import plugin_option_flags
from trimaran_cli.temporary import command_folder
from trimaran_cli.values import Parsed, UserPath
from trimaran_settings.plugin_options import PluginOptions
from trimaran_settings.syntax import PLUGINS
from trimaran_testing.sim.known_faults import KNOWN_FAULTS
from trimaran_testing.sim.plan_types import SECONDS, Kept, RunSettings
from trimaran_testing.sim.plugin_disk import PluginDisk
from trimaran_testing.sim.run import RunReport, run
from trimaran_testing.sim.shrink import RUNS_MAX, Shrinker

#: The number of trace lines shown for a failed run; `--trace` writes all.
_TRACE_LINES = 60


class Result(NamedTuple):
    """The result of a run, small enough to be sent between processes."""

    seed: int
    digest: str
    simulated_s: float
    cpu_s: float
    operations: int
    gave_up: bool
    broken: str


@click.command(context_settings={"show_default": True})
@click.option("--seeds", default=100, type=click.IntRange(1), help="Number of runs.")
@click.option("--first-seed", default=0, type=click.IntRange(0), help="Seed of the first run.")
@click.option(
    "--seed", type=click.IntRange(0), default=None, help="Run only this seed. If it fails, print its last events."
)
@click.option("--members", default=5, type=click.IntRange(1, 9), help="Number of members in the cluster.")
@click.option("--seconds", default=SECONDS, type=click.IntRange(30), help="Length of a run, in simulated seconds.")
@click.option(
    "--storage",
    cls=PluginFlag,
    default="",
    show_default="the simulator's own disk",
    help="Storage plugin of the members.",
)
@click.option(
    "--order",
    cls=PluginFlag,
    default="",
    show_default="drawn by each seed",
    help="Replication backend: a consensus plugin, or shared-log.",
)
@click.option(
    "--wrappers", cls=PluginFlag, type=Parsed(PLUGINS), default="", show_default=False, help="Wrappers of the stores."
)
@plugin_option_flags
@click.option(
    "--auto-join", is_flag=True, help="Start members with --initial-cluster-state auto, and wipe their volumes."
)
@click.option("--backup/--no-backup", default=None, show_default="drawn by each seed", help="Run a continuous backup.")
@click.option(
    "--recipes/--no-recipes",
    default=None,
    show_default="drawn by each seed",
    help="Make the clients programs that use locks, queues, caches and the other recipes.",
)
@click.option(
    "--asyncio/--no-asyncio",
    default=None,
    show_default="drawn by each seed",
    help="Run the remote programs under asyncio instead of trio. Makes --recipes the default.",
)
@click.option(
    "--known-fault",
    "known_faults",
    multiple=True,
    metavar="NAME",
    help="Also look for this fault, which is not fixed yet; `all` names every one. May be repeated.",
)
@click.option("--jobs", default=1, type=click.IntRange(1), help="Number of processes to run in parallel.")
@click.option(
    "--replay",
    "kept",
    default="all",
    metavar="TEXT",
    help="Replay only these parts of the run with --seed, as printed by a failed run.",
)
@click.option(
    "--trace",
    type=UserPath(dir_okay=False, path_type=Path),
    help="Write the events of the run with --seed to a file.",
)
@click.option("--digest", is_flag=True, help="Print the digest of each run.")
@click.option(
    "--shrink",
    "runs_max",
    default=RUNS_MAX,
    type=click.IntRange(0),
    help="Maximum number of runs to spend on shrinking a failure.",
)
def sim(
    seeds: int,
    first_seed: int,
    seed: int | None,
    members: int,
    seconds: int,
    storage: str,
    order: str,
    wrappers: tuple[str, ...],
    plugin_options: PluginOptions,
    auto_join: bool,
    backup: bool | None,
    recipes: bool | None,
    asyncio: bool | None,
    known_faults: tuple[str, ...],
    jobs: int,
    kept: str,
    trace: Path | None,
    digest: bool,
    runs_max: int,
) -> None:
    """Run clusters of real nodes with simulated faults, and check every invariant.

    Each seed is one run, identical on every machine. At the first violation, it prints the seed, the
    invariant, the shortest trace found, and the command to replay the run. The exit code is then 1.
    """
    try:
        known = tuple(each for name in known_faults for each in (KNOWN_FAULTS if name == "all" else (name,)))
        plugins = (storage, order, wrappers, plugin_options)
        settings = RunSettings(members, seconds, *plugins, auto_join, backup, recipes, known, asyncio)
        if seed is not None:
            broken = _report(seed, settings, Kept.parse(kept), trace, digest)
        else:
            if kept != "all" or trace is not None:
                raise click.UsageError("--replay and --trace need a single run: add its --seed")
            broken = _run_seeds(range(first_seed, first_seed + seeds), settings, jobs, digest, runs_max)
    except (PluginError, ValueError) as error:
        raise click.ClickException(str(error)) from error
    if broken:
        raise SystemExit(1)


# Many runs.


def _run_seeds(seeds: range, settings: RunSettings, jobs: int, digest: bool, runs_max: int) -> bool:
    """Run the seeds, up to the first failure. Returns whether a run violated an invariant."""
    began, simulated_s, cpu_s, operations, done, unsure = time.monotonic(), 0.0, 0.0, 0, 0, 0
    with click.progressbar(
        length=len(seeds), label=f"{settings.members} members", file=sys.stderr, show_pos=True
    ) as bar:
        failed = None
        for result in _results(seeds, settings, jobs, digest):
            bar.update(1)
            unsure += result.gave_up
            done += 1
            simulated_s, cpu_s = simulated_s + result.simulated_s, cpu_s + result.cpu_s
            operations += result.operations
            if digest:
                click.echo(f"{result.seed} {result.digest}")
            if result.broken:
                failed = result
                break
    if failed is not None:
        _explain(failed.seed, settings, runs_max)
        return True
    if unsure:
        click.echo(
            f"{unsure} runs could not be fully checked, because they have too many unknown outcomes",
            err=True,
        )
    rate = simulated_s / cpu_s * 60 if cpu_s else 0
    click.echo(
        f"{done} runs: no violations in {simulated_s:,.0f} simulated seconds and {operations:,} operations "
        f"({time.monotonic() - began:.0f} s; {rate:,.0f} simulated seconds per minute of CPU)",
        err=digest,  # with --digest, standard output is the same on every machine
    )
    return False


def _results(seeds: range, settings: RunSettings, jobs: int, digest: bool) -> Iterator[Result]:
    if jobs == 1:
        for seed in seeds:
            yield _run_one(seed, settings, digest)
        return
    # Starts new processes instead of forking, so that the runs do not inherit state from this process.
    with ProcessPoolExecutor(jobs, mp_context=multiprocessing.get_context("spawn")) as pool:
        waiting: set[Future[Result]] = set()
        left = iter(seeds)
        try:
            while True:
                for seed in left:
                    waiting.add(pool.submit(_run_one, seed, settings, digest))
                    if len(waiting) >= 2 * jobs:
                        break
                if not waiting:
                    return
                done, waiting = wait(waiting, return_when=FIRST_COMPLETED)
                for future in sorted(done, key=lambda future: future.result().seed):
                    yield future.result()
        finally:
            pool.shutdown(cancel_futures=True)


def _run_one(seed: int, settings: RunSettings, digest: bool) -> Result:
    """Run one seed, deferring garbage collection: a run leaves 2 MB of cycles, and finding them took 5 % of its time."""
    began = time.process_time()
    gc.freeze()
    gc.disable()
    try:
        report = _run(seed, settings)
    finally:
        gc.enable()
        gc.unfreeze()
    broken = str(report.violation) if report.violation is not None else ""
    return Result(
        seed,
        report.digest if digest else "",
        report.simulated_s,
        time.process_time() - began,
        sum(report.calls.values()) if report.plan.settings.recipes else len(report.history.operations),
        bool(report.gave_up),
        broken,
    )


def _run(seed: int, settings: RunSettings, kept: Kept | None = None, *, trace: bool = False) -> RunReport:
    if not settings.storage:
        return run(seed, settings, kept=kept, trace=trace)
    with command_folder() as folder:
        plugins = Plugins()

        def make_disk(slot: int) -> PluginDisk:
            return PluginDisk(settings.storage, folder / str(slot), plugins, _storage_options(settings))

        return run(seed, settings, kept=kept, trace=trace, make_disk=make_disk)


def _storage_options(settings: RunSettings) -> PluginOptions:
    return {
        table: dict(options)
        for table, options in (settings.plugin_options or {}).items()
        if table.startswith("storage.")
    }


# One run.


def _report(seed: int, settings: RunSettings, kept: Kept, trace: Path | None, digest: bool) -> bool:
    report = _run(seed, settings, kept, trace=True)
    if trace is not None:
        trace.write_text("\n".join(report.trace) + "\n")
    if digest:
        click.echo(f"{seed} {report.digest}")
    if report.violation is None:
        click.echo(f"seed {seed}: no violations in {report.simulated_s:g} simulated seconds")
        return False
    _show(report, settings)
    return True


def _explain(seed: int, settings: RunSettings, runs_max: int) -> None:
    failed = _run(seed, settings)
    shrinker = Shrinker(failed, lambda kept: _run(seed, settings, kept), runs_max)
    short = shrinker.shrink()
    click.echo(
        f"shrunk in {shrinker.runs} runs: {len(failed.plan.faults)} faults, {len(failed.plan.clients)} clients and "
        f"{failed.simulated_s:g} s are now {len(short.plan.faults)}, {len(short.plan.clients)} and {short.simulated_s:g} s"
    )
    _show(_run(seed, settings, short.kept, trace=True), settings)


def _show(report: RunReport, settings: RunSettings) -> None:
    assert report.violation is not None, "only a violation is shown"
    click.echo(f"seed {report.plan.seed} violates an invariant: {report.violation}")
    for fault in report.plan.faults:
        click.echo(f"  {fault}")
    # The members' messages would drown out the programs' few calls.
    shown = [line for line in report.trace if not (report.plan.settings.recipes and " tells " in line)][-_TRACE_LINES:]
    if len(shown) < len(report.trace):
        click.echo(f"  ... {len(report.trace) - len(shown)} more lines; --trace FILE writes all")
    for line in shown:
        click.echo(f"  {line}")
    storage = f" --storage {settings.storage}" if settings.storage else ""
    storage += f" --wrappers {','.join(settings.wrappers)}" if settings.wrappers else ""
    order = f" --order {settings.order}" if settings.order else ""
    order += " --auto-join" if settings.auto_join else ""
    order += {None: "", True: " --backup", False: " --no-backup"}[settings.backup]
    order += {None: "", True: " --recipes", False: " --no-recipes"}[settings.recipes]
    order += {None: "", True: " --asyncio", False: " --no-asyncio"}[settings.asyncio]
    order += "".join(f" --known-fault {name}" for name in settings.known_faults)
    options = "\nwith the same --config-file and --plugin-option" if settings.plugin_options else ""
    click.echo(
        f"digest {report.digest}\nto replay it: trimaran sim --seed {report.plan.seed} --members {settings.members} "
        f"--seconds {settings.seconds}{storage}{order} --replay '{report.kept}'{options}"
    )

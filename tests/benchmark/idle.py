"""`python -m tests.benchmark.idle`: the CPU time and wake-ups of a shared store's idle host. Linux only."""

import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path

import click

from tests.apps.host.shared.hosts import hosts
from tests.servers import child_environment

_SCRIPT = "import sys, trimaran\nwith trimaran.{} as store: store.increment('n'); print('ready'); sys.stdin.read()"
_SHARED, _EMBEDDED = "open_store_blocking('.')", "open_node_blocking(data_dir='.')"
#: Until the imports that a host postpones are done.
_SETTLE_S = 3


@contextmanager
def idle_node(opening, site=None):
    """Yields the ID of the process that runs the node."""
    command = [sys.executable, "-c", _SCRIPT.format(opening)]
    environment = child_environment() | ({"PYTHONPATH": site} if site else {})
    with (
        tempfile.TemporaryDirectory() as folder,
        subprocess.Popen(command, cwd=folder, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child,
    ):
        if not child.stdout.readline():
            raise click.ClickException(f"{opening} has failed: see its error above")
        yield hosts(Path(folder))[-1] if opening == _SHARED else child.pid


def usage(pid):
    """The CPU time in ns and the voluntary context switches of each thread."""
    return {
        task.name: (
            int((task / "schedstat").read_text().split()[0]),
            int((task / "status").read_text().partition("\nvoluntary_ctxt_switches:")[2].split()[0]),
        )
        for task in Path(f"/proc/{pid}/task").iterdir()
    }


def growth(before, after):
    """Omits threads that have exited, which trio's do after 10 s without work."""
    return [sum(each[column] - before.get(task, (0, 0))[column] for task, each in after.items()) for column in (0, 1)]


@click.command()
@click.option("--seconds", type=click.IntRange(1), default=30, show_default=True)
@click.option("--earlier", type=click.Path(exists=True, resolve_path=True), help="Also the build installed there.")
def main(seconds, earlier):
    """Measure all processes over the same period."""
    nodes = {"node without sharing": idle_node(_EMBEDDED), "host": idle_node(_SHARED)}
    nodes |= {"host, earlier": idle_node(_SHARED, earlier)} if earlier else {}
    with ExitStack() as stack:
        pids = {title: stack.enter_context(node) for title, node in nodes.items()}
        time.sleep(_SETTLE_S)
        before = {pid: usage(pid) for pid in pids.values()}
        time.sleep(seconds)
        click.echo("| process | % of a core | wake-ups/s |\n|---|---|---|")
        for title, pid in pids.items():
            cpu_ns, wakeups = growth(before[pid], usage(pid))
            click.echo(f"| {title} | {cpu_ns / 1e7 / seconds:.2f} | {wakeups / seconds:.0f} |")


if __name__ == "__main__":
    main()

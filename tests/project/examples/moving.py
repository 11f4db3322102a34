"""A shop's folder, in which an ordinary user follows the two endings of docs/growing.md."""

import os
import re
import shutil
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

from tests.apps.cli.composed import read_until
from tests.plugins.order.server import USER, postgres_folder, unprivileged
from tests.project.examples.quickstart import MEMBER_FILE, PAGE, RUN_CLUSTER, SERVE, TO_CLUSTER, serving
from tests.servers import child_environment, free_ports


class Site:
    """Runs programs in `folder`. If the tests run as root, that is as the user of PostgreSQL."""

    def __init__(self, folder, **variables):
        self.folder = folder
        path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
        self.variables = {"PATH": path, "HOME": str(folder), "XDG_RUNTIME_DIR": str(folder)} | variables

    @contextmanager
    def started(self, script, **variables):
        with subprocess.Popen(
            [*unprivileged(), "bash", "-c", script],
            cwd=self.folder,
            env=child_environment() | self.variables | variables,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        ) as process:
            try:
                yield process
            finally:
                process.terminate()

    def run(self, script, *, fails=False, **variables):
        """Returns both kinds of output."""
        with self.started(script, **variables) as process:
            output = process.communicate()[0]
        assert bool(process.returncode) == fails, output
        return output

    def serving(self, *flags, **variables):
        return serving(self.folder, *flags, prefix=unprivileged(), **self.variables | variables)

    @contextmanager
    def cluster(self):
        """Yields the process ID of each member, by name."""
        with self.started(f"exec {RUN_CLUSTER}") as runner:
            output = read_until(runner)
            check_output(RUN_CLUSTER, output)
            yield {name: int(pid) for name, pid in re.findall(r"prod/(\w+) \(pid (\d+)\)", output)}


@contextmanager
def site(source, **variables):
    """A copy of `source`, with the page's `member.toml`."""
    with postgres_folder() as parent:
        folder = shutil.copytree(source, parent / source.name)
        (folder / "member.toml").write_text(MEMBER_FILE)
        for path in [folder, *folder.rglob("*")] if os.geteuid() == 0 else ():
            shutil.chown(path, USER, USER)
        yield Site(folder, **variables)


def empty_database(postgres):
    postgres.sql("DROP SCHEMA IF EXISTS trimaran, shop CASCADE")
    return f"postgresql://{USER}@127.0.0.1:{postgres.port}/postgres"


def to_cluster():
    return TO_CLUSTER.replace("cluster init prod", f"cluster init prod --port {free_ports(6)}")


def variables_of(command):
    """The variables with which the page starts the service. The rest of the command must be unchanged."""
    assert command.endswith(SERVE)
    return dict(word.split("=") for word in command.removesuffix(SERVE).split())


def check_output(command, output):
    """Compare with the block below the command on the page, except for numbers, the directory and `...`."""
    shown = re.match(r"\n```\n\n```text\n(.*?)\n```", PAGE.partition(f"```sh\n{command}")[2], re.DOTALL)[1]
    pattern = ".*".join(re.escape(part.strip()) for part in re.split(r"\.\.\.|/srv/shop|\b\d[\da-f]*", shown))
    assert re.search(pattern, output, re.DOTALL), output

"""`python -m tests.compiled`: build the compiled wheel, as `pip install` does, and run its modules' tests with it.

With `--all`, the simulator's and the client's modules are compiled too. `--wheel PATH` uses an existing one. Arguments
go to pytest, and replace the tests listed here.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from pathlib import Path

import click

from tests.servers import REPOSITORY

VARIABLE = "TRIMARAN_COMPILE"
TESTS = (
    *("tests/mvcc", "tests/raft", "tests/state", "tests/member", "tests/h2", "tests/frontend", "tests/runtime"),
    *("tests/storage/test_segments.py", "tests/storage/test_fuzz.py"),
    *("tests/storage/test_memory.py", "tests/storage/test_states.py"),
    *("tests/sim/test_run.py", "tests/sim/test_shrink.py", "tests/client/test_embedded.py"),
)


@click.command(context_settings={"ignore_unknown_options": True})
@click.option("--wheel", type=click.Path(exists=True, path_type=Path), help="A compiled wheel; built where left out.")
@click.option("--all", "everything", is_flag=True, help="Compile the simulator's and the client's modules too.")
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def main(wheel: Path | None, everything: bool, arguments: tuple[str, ...]) -> None:
    with tempfile.TemporaryDirectory() as folder:
        site = Path(folder, "site")
        _pip(
            "install",
            "--no-deps",
            "--target",
            str(site),
            str(wheel or build(Path(folder), "all" if everything else "1")),
        )
        environment = os.environ | {"PYTHONPATH": str(site)}
        compiled = [sys.executable, "-c", "import trimaran.mvcc.store as store; print(store.__file__)"]
        found = subprocess.run(compiled, env=environment, capture_output=True, text=True, check=True).stdout.strip()
        if not found.startswith(str(site)) or found.endswith(".py"):
            raise click.ClickException(f"the store that would be tested is {found}")
        # pyproject.toml puts the checkout's packages first; here the wheel's must be used.
        command = [
            sys.executable,
            "-m",
            "pytest",
            "-q",
            "-o",
            "pythonpath=.",
            *(arguments or (*TESTS, "-m", "not long")),
        ]
        sys.exit(subprocess.run(command, cwd=REPOSITORY, env=environment, check=False).returncode)


def build(folder: Path, compiled: str) -> Path:
    """A compiled wheel of this checkout, for this Python, in `folder`."""
    _pip("wheel", "--no-deps", "-w", str(folder), str(REPOSITORY), **{VARIABLE: compiled})
    return next(folder.glob("*.whl"))


def _pip(*arguments: str, **environment: str) -> None:
    command = [sys.executable, "-m", "pip", "-q", "--disable-pip-version-check", *arguments]
    subprocess.run(command, env=os.environ | environment, check=True)


if __name__ == "__main__":
    main()

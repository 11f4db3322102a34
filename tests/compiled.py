"""`python -m tests.compiled [PYTEST ARGUMENTS]`: build the compiled wheel, as `pip install` does, and test it.

Without arguments, it runs the README's tests.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from pathlib import Path

import click

from tests.build import EXPECTED_VARIABLE, REPOSITORY, SITE_VARIABLE, is_compiled

VARIABLE = "TRIMARAN_COMPILE"
QUICK = ("-n", "3", "--dist", "loadfile", "@tests/quick.txt")


@click.command(context_settings={"ignore_unknown_options": True})
@click.option("--wheel", type=click.Path(exists=True, path_type=Path), help="Use this wheel instead of building one.")
@click.option("--all", "everything", is_flag=True, help="Compile the simulator's and the client's modules too.")
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def main(wheel: Path | None, everything: bool, arguments: tuple[str, ...]) -> None:
    run_compiled(["pytest", "-q", *(arguments or QUICK)], wheel, "all" if everything else "1")


def run_compiled(module: list[str], wheel: Path | None = None, compiled: str = "1") -> None:
    """Run `python -m MODULE...` on the compiled build, and exit with its status."""
    with tempfile.TemporaryDirectory() as folder:
        site = Path(folder, "site")
        wheel = wheel or build(Path(folder), compiled)
        _pip("install", "--no-deps", "--target", str(site), str(wheel))
        if not is_compiled(site):
            raise click.ClickException(f"{wheel} is not a compiled wheel")
        environment = os.environ | {SITE_VARIABLE: str(site), EXPECTED_VARIABLE: "compiled"}
        command = [sys.executable, "-m", *module]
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

"""`trimaran plugin new`: creates a package for a new plugin."""

from __future__ import annotations

import shlex
from pathlib import Path

import click

from trimaran import __version__
from trimaran.disk.listing import names_in
from trimaran.file_status import exists, is_dir
from trimaran.hooks.loader import KINDS, installed
from trimaran_cli.scaffold import SCAFFOLDS, InvalidNameError, check_name, distribution_of, render
from trimaran_cli.values import UserPath
from trimaran_cli.wrapping import WrappingGroup


@click.group(cls=WrappingGroup)
def plugin() -> None:
    """Create a plugin. `trimaran plugins` lists the installed ones."""


@plugin.command()
@click.argument("kind", type=click.Choice(list(SCAFFOLDS)))
@click.argument("name")
@click.option(
    "--into",
    type=UserPath(path_type=Path),
    show_default="./trimaran-NAME",
    help="Directory to write the package to. It must not exist, or must be empty.",
)
def new(kind: str, name: str, into: Path | None) -> None:
    """Generate a small, complete package for a KIND plugin called NAME. Its tests pass as generated.

    It contains a working example to adapt, its entry point, and the contract tests for its kind. See
    docs/plugins/index.md.
    """
    try:
        check_name(kind, name)
    except InvalidNameError as error:
        raise click.BadParameter(str(error), param_hint="NAME") from error
    _check_free(kind, name)
    target = into if into is not None else Path(distribution_of(name))
    rendered = render(kind, name, __version__)
    try:
        _write(target, rendered)
    except OSError as error:
        raise click.ClickException(f"cannot write {target}: {error.strerror or error}") from error
    for path in rendered:
        click.echo(target / path)
    click.echo(
        f"\nnext: cd {shlex.quote(str(target))} && python3 -m venv .venv && "
        ".venv/bin/pip install TRIMARAN -e '.[test]' && .venv/bin/pytest"
        "\nTRIMARAN is a checkout, git URL or wheel."
    )


def _check_free(kind: str, name: str) -> None:
    """If two plugins have the same kind and name, neither can be used once both are installed."""
    [found] = [each for each in KINDS if each.name == kind]
    for point in installed(found):
        if point.name == name:
            distribution = point.dist.name if point.dist is not None else "an unknown distribution"
            raise click.BadParameter(
                f"a {kind} plugin called {name!r} is already installed, from {distribution}: use another name",
                param_hint="NAME",
            )


def _write(target: Path, rendered: dict[str, str]) -> None:
    if exists(target) and (not is_dir(target) or names_in(target)):
        raise click.ClickException(f"{target} already exists and will not be overwritten: use another --into")
    for path, text in rendered.items():
        file = target / path
        file.parent.mkdir(parents=True, exist_ok=True)
        with file.open("x", encoding="utf-8") as opened:
            opened.write(text)

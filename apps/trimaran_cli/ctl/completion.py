"""`trimaran completion`: prints a shell completion script."""

from __future__ import annotations

import click
from click.shell_completion import get_completion_class

_PROGRAM = "trimaran"
_VARIABLE = "_TRIMARAN_COMPLETE"


@click.command()
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
def completion(shell: str) -> None:
    """Print the completion script for SHELL.

    \b
    bash:  trimaran completion bash > ~/.local/share/bash-completion/completions/trimaran
    zsh:   trimaran completion zsh > "${fpath[1]}/_trimaran"
    fish:  trimaran completion fish > ~/.config/fish/completions/trimaran.fish
    """  # noqa: D301 - \b is click's mark for a paragraph that keeps its lines
    kind = get_completion_class(shell)
    assert kind is not None
    root = click.get_current_context().find_root().command
    # `source()` is not used, because for bash it first looks for an installed bash, to check its version.
    complete = kind(root, {}, _PROGRAM, _VARIABLE)
    click.echo(complete.source_template % complete.source_vars())

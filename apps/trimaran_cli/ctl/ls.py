"""`trimaran ls`: one level of the keys under a prefix."""

from __future__ import annotations

import click

from trimaran_cli.ctl.children import Child, Children
from trimaran_cli.ctl.exits import bad_args
from trimaran_cli.ctl.export_format import bytes_field, json_line
from trimaran_cli.ctl.flags import Settings, command
from trimaran_cli.ctl.pinned import at_option, rev_option, run_pinned
from trimaran_cli.ctl.printer import emit, unsupported
from trimaran_cli.ctl.printer_keys import key_text, printable
from trimaran_cli.ctl.ranges import key_bytes
from trimaran_client.client import Client


@command("ls", words="[PREFIX]")
@click.option("--separator", default="/", show_default=True, help="What separates the path elements of a key.")
@rev_option
@at_option
def ls(settings: Settings, words: tuple[str, ...], separator: str, rev: int | None, at: str | None) -> None:
    """List one level of the keys that begin with PREFIX.

    Keys with another separator after PREFIX are listed as one folder, which ends with that separator. To list a folder,
    include its separator: `trimaran ls /app/`. With `-w json`, each line is an object.
    """
    if len(words) > 1:
        bad_args("ls takes at most one prefix")
    if not separator:
        bad_args("--separator must not be empty")
    if settings.write_out not in ("simple", "json"):
        raise unsupported(settings.write_out)
    prefix, ending = key_bytes(words[0] if words else ""), key_bytes(separator)

    async def read(client: Client, revision: int) -> None:
        children = Children(client.backend, prefix, ending, revision)
        first: list[Child] = []
        while page := await children.next_page():
            emit(_line(settings, child) for child in page)
            first = (first + page)[:2]
        if first == [Child(prefix + ending, True)]:
            click.echo(f"To list this folder, include its separator: {printable(prefix + ending)}", err=True)

    run_pinned(settings, rev, at, read)


def _line(settings: Settings, child: Child) -> str:
    if settings.write_out == "json":
        return json_line({**bytes_field("key", child.name), "folder": child.is_folder})
    return key_text(settings, child.name)

"""`trimaran export`: writes the keys under a prefix, at one revision, to a file or a pipe."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager, nullcontext
from pathlib import Path
from typing import IO

import click

from trimaran.api.keyrange import prefix_range
from trimaran.file_status import exists, is_file
from trimaran.platforms import is_broken_pipe
from trimaran_cli.ctl import export_format
from trimaran_cli.ctl.exits import EXIT_ERROR, Failed, bad_args
from trimaran_cli.ctl.flags import Settings, command
from trimaran_cli.ctl.json_reader import JsonReader
from trimaran_cli.ctl.pinned import at_option, rev_option, run_pinned
from trimaran_cli.ctl.printer import unsupported
from trimaran_cli.ctl.printer_keys import counted, printable
from trimaran_cli.ctl.progress import counting
from trimaran_cli.ctl.ranges import key_bytes
from trimaran_cli.interrupts import unwinding_on_signals
from trimaran_client.calls.scanning import Pages
from trimaran_client.client import Client
from trimaran_client.recipes.snapshot import part_file_for


@command("export", words="PREFIX [FILE]")
@rev_option
@at_option
def export(settings: Settings, words: tuple[str, ...], rev: int | None, at: str | None) -> None:
    """Write the keys that begin with PREFIX to a JSON file.

    All keys are read at one revision; an empty PREFIX matches all. FILE gets mode 0600, and replaces an older FILE only
    when it is complete and on disk. Without FILE, or with -, the keys go to standard output.
    """
    if len(words) not in (1, 2) or "" in words[1:]:
        bad_args('export needs a prefix, which is "" for all keys, and optionally a file')
    if settings.write_out not in ("simple", "json"):
        raise unsupported(settings.write_out)
    prefix, name = key_bytes(words[0]), words[1] if len(words) > 1 else "-"
    try:
        with unwinding_on_signals(), _output(name) as file:
            count, summary = run_pinned(
                settings, rev, at, lambda client, revision: _write(client, prefix, revision, file)
            )
            if not count and name != "-" and _has_keys(Path(os.path.expanduser(name))):
                step = "check the prefix; to export no keys, delete the file first"
                raise Failed(f"no key begins with {printable(prefix)}, so {name} was not replaced", EXIT_ERROR, step)
    except OSError as error:
        if is_broken_pipe(error):
            raise
        raise Failed(f"cannot write {'standard output' if name == '-' else name}: {error.strerror or error}") from error
    click.echo(summary, err=True)


async def _write(client: Client, prefix: bytes, revision: int, file: IO[bytes]) -> tuple[int, str]:
    """Returns the number of keys, and the summary."""
    pages = Pages(client.backend, prefix_range(prefix), revision=revision)
    page = await pages.next_page()
    pages.revision = revision or pages.store_revision
    file.write(export_format.head(pages.revision))
    count = leased = 0
    # A progress bar would overwrite what the terminal, or the reader of a pipe, shows.
    with counting("keys exported") if file.seekable() and not file.isatty() else nullcontext() as progress:
        while page:
            file.write(b"".join(export_format.entry(kv, is_first=not n) for n, kv in enumerate(page, count)))
            count += len(page)
            leased += sum(bool(kv.lease) for kv in page)
            if progress is not None:
                progress(count)
            page = await pages.next_page()
    file.write(export_format.TAIL)
    file.flush()
    note = f" {counted(leased)} had a lease: import skips such keys, except with --without-lease." if leased else ""
    return count, f"Exported {counted(count)} at revision {pages.revision}.{note}"


def _has_keys(path: Path) -> bool:
    """Whether replacing it would lose anything."""
    if _is_stream(path) or not (exists(path) and path.stat().st_size):
        return False
    with path.open("rb") as file:
        try:
            return any(export_format.read_keys(JsonReader(file)))
        except ValueError:  # it may be an export with a typo
            return True


def _is_stream(path: Path) -> bool:
    return exists(path) and (not is_file(path) or path.parent in (Path("/dev"), Path("/dev/fd")))


@contextmanager
def _output(name: str) -> Iterator[IO[bytes]]:
    path = Path(os.path.expanduser(name))
    if name == "-":
        yield sys.stdout.buffer
    elif _is_stream(path):
        with path.open("ab") as file:  # a rename would replace a device, a named pipe, or the file behind /dev/stdout
            yield file
    else:
        with closing(part_file_for(Path(os.path.realpath(path)))) as part:
            yield part.file
            part.keep()

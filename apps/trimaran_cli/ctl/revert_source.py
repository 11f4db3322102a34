"""The source of `trimaran revert --from`: some keys of a continuous backup, at one of its points."""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from itertools import chain
from pathlib import Path
from typing import NamedTuple

from trimaran.api import messages as pb
from trimaran.api.keyrange import KeyRange
from trimaran.platforms import require_posix
from trimaran_cli.ctl.exits import Failed, bad_args
from trimaran_cli.ctl.progress import working
from trimaran_cli.interrupts import unwinding_on_signals
from trimaran_client.calls.scanning import PAGE_BYTES
from trimaran_client.client import Client
from trimaran_client.data.values import KeyValue
from trimaran_client.data.wire import key_value
from trimaran_client.undo.spool import Spool
from trimaran_client.undo.times import ask_times
from trimaran_support.times import parse_time


class Backup(NamedTuple):
    """The keys to revert, as a backup has them at its own `revision`. `second` is None if the time is unknown."""

    keys: Iterable[KeyValue]
    revision: int
    second: int | None


async def second_of(client: Client, text: str) -> int:
    """An age counts from the member's clock, or with etcd from this machine's."""
    clock = await ask_times(client.backend)
    try:
        return int(parse_time(text, time.time() if clock is None else clock.now))
    except ValueError as error:
        bad_args(str(error))


@contextmanager
def read_backup(
    url: str, keys: KeyRange, revision: int | None, second: int | None, key_file: Path | None
) -> Iterator[Backup]:
    """Copies the keys first, so that the rebuilt state is not kept during the preview and the writes. Raises Failed."""
    require_posix("reading a backup")
    # These modules load the kernel, which no other use of the command needs.
    from trimaran.hooks.storage import StorageError
    from trimaran_backup.errors import ArchiveError
    from trimaran_backup.recovery import Target, recover
    from trimaran_tools.snapshot_file import keyring_of

    spool: Spool[bytes] = Spool()
    with closing(spool):
        try:
            target, keyring = Target(revision, second), keyring_of(key_file)
            with unwinding_on_signals(), working("reading the backup"), recover(url, target, keyring) as point:
                _copy(point.key_values(*keys), spool)
                backup = Backup(map(_decoded, chain.from_iterable(spool.pages())), point.revision, point.second)
        except (ArchiveError, StorageError) as error:
            raise Failed(str(error)) from error
        del point  # it has all keys of the backup in memory
        yield backup


def _copy(wires: Iterable[bytes], spool: Spool[bytes]) -> None:
    page: list[bytes] = []
    size = 0
    for wire in wires:
        page.append(wire)
        size += len(wire)
        if size >= PAGE_BYTES:
            spool.append(page)
            page, size = [], 0
    spool.append(page)


def _decoded(wire: bytes) -> KeyValue:
    return key_value(pb.KeyValue.FromString(wire))

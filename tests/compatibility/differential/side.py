"""The two servers of a differential test: which programs they run, and with which flags."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

from tests.compatibility.differential.pair import Pair
from tests.compatibility.differential.wire import Link
from tests.servers import Server, etcd, running, trimaran

REFERENCE_VARIABLE = "TRIMARAN_REFERENCE_ETCD"
SELF_VARIABLE = "TRIMARAN_DIFFERENTIAL_SELF"

#: trimaran's own flags, by the name of the variant.
CACHES = {"all values cached": (), "few values cached": ("--value-cache-bytes", "200")}


def trimaran_side(directory: Path, *flags: str, storage: str = "sqlite") -> Server:
    if os.environ.get(SELF_VARIABLE):
        # A second etcd instead of trimaran: differences show cases whose result does not depend on requests alone.
        return etcd(directory, *flags, program=os.environ.get(SELF_VARIABLE))
    return trimaran(directory, "--storage", storage, *flags)


@contextlib.contextmanager
def running_pair(directory: Path, *flags: str, storage: str = "sqlite", own: tuple[str, ...] = ()) -> Iterator[Pair]:
    """Start both servers with the same flags, and trimaran also with its `own`, and stop them at the end of the block."""
    reference = etcd(directory / "etcd", *flags, program=os.environ.get(REFERENCE_VARIABLE))
    other = trimaran_side(directory / "trimaran", *flags, storage=storage)
    other.command += own if other.kind == "trimaran" else ()
    with running(reference), running(other):
        links = [Link(server.address) for server in (reference, other)]
        try:
            yield Pair(*links)
        finally:
            for link in links:
                link.close()

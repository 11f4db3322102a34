"""Keeps a cleaner of temporary files out of an archive, which it would otherwise rob of its oldest snapshot."""

from __future__ import annotations

from concurrent.futures import Future
from pathlib import Path
from typing import Final

import trio

from trimaran.disk.cleaners import CleanerGuard
from trimaran_backup.run import Run

#: Source: systemd tmpfiles.d/tmp.conf. Elsewhere, an open directory would only keep its disk from being unmounted.
CLEANED: Final = ("/tmp/", "/var/tmp/")  # noqa: S108


async def keep_cleaners_out(run: Run) -> None:
    """Guard the archive's directory until cancelled. Opening it may hang, so the stop never waits for that."""
    url = str(run.destination)  # a directory's is absolute, and has no links
    if not url.startswith(CLEANED):
        return
    await run.has_folder.wait()
    guard: Future[CleanerGuard] = Future()
    run.environment.in_background(lambda: guard.set_result(CleanerGuard(Path(url))))
    try:
        await trio.sleep_forever()
    finally:
        guard.add_done_callback(lambda opened: opened.result().close())

"""Runs a node for a Python program: inside the program, or in the host of its shared store.

It checks the program's keyword settings, makes their paths absolute, and adds what the directory shows about earlier
runs. sequence.py then starts the node.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from importlib import import_module
from pathlib import Path
from typing import Final

import trio

from trimaran.disk.listing import names_in
from trimaran.file_status import is_file
from trimaran.hooks.loader import Plugins
from trimaran.hooks.log import Logger
from trimaran.node import Node
from trimaran.platforms import require_posix
from trimaran_backup.launcher import LONG_STOP_S, Launcher
from trimaran_client.life.in_progress import in_progress
from trimaran_client.process.system import SYSTEM
from trimaran_client.remote.visits import has_visitors
from trimaran_host.starting.discovery import Discovery
from trimaran_host.starting.logs import node_logger
from trimaran_host.starting.sequence import start_node
from trimaran_settings.keywords import Resolved
from trimaran_settings.paths import absolute_options, require_fixed_places
from trimaran_settings.selection import check_options

#: For the rest of a stop, after the backup's first snapshot.
_STOP_S: Final = 10.0


@asynccontextmanager
async def run_node(
    plugins: Plugins | None, log: Logger | None, resolved: Callable[[], Resolved], launcher: Launcher | None = None
) -> AsyncIterator[Node]:
    require_posix("an embedded node")
    if not trio.lowlevel.in_trio_run():
        raise RuntimeError("open_node requires trio: under asyncio, use open_node_asyncio")
    config, values, ignored, doubtful, given = resolved()
    discovery, plugins = Discovery.of(values), plugins or Plugins()
    report = check_options(config, plugins)
    require_fixed_places(config)
    logger = log if log is not None else node_logger(values)
    report._replace(unused=[*ignored, *report.unused], doubtful=doubtful).log_to(logger)
    config = replace(config, data_dir=config.data_dir.absolute())  # the program may change its working directory
    config = replace(
        config,
        plugin_options=absolute_options(config.plugin_options, config, plugins),
        is_embedded=True,
        has_earlier_clients=config.has_earlier_clients or has_visitors(config.data_dir),
        closed_second=_closed_second(config.data_dir),
    )
    if config.listen_client_urls:
        # The frontend would import it in the background. A fork at that moment leaves the child with half a module.
        import_module("prometheus_client")
    launcher = launcher or Launcher(on_long_stop=lambda: in_progress().delay_exit(LONG_STOP_S + _STOP_S))
    async with start_node(config, given, discovery, plugins, logger, launcher) as node:
        yield node


def _closed_second(data_dir: Path) -> int:
    """Estimate when the store closed from its newest file, as a clean stop writes the state. Ignores future times."""
    try:
        times = [each.stat().st_mtime for each in map(data_dir.joinpath, names_in(data_dir)) if is_file(each)]
    except OSError:  # the store is new, or opening it reports the error
        return 0
    return int(max((each for each in times if each <= SYSTEM.unix_time()), default=0))

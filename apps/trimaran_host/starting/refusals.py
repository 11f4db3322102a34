"""Refuses a start that would lose a store's protections.

A node runs with exactly the settings that it is given. It inherits nothing from its directory's record, because a copy
of a directory cannot be told from the original: a developer's copy of production must not upload to production's backup.
"""

from __future__ import annotations

from trimaran.hooks.loader import Plugins
from trimaran.hooks.log import Logger
from trimaran.node import ConfigError, NodeConfig
from trimaran_settings.preflight import are_required
from trimaran_settings.protections import AUDIT_LOG, forget_command, named, omitted
from trimaran_settings.record import read_required, selected_limits, selected_protections


async def require_recorded(config: NodeConfig, plugins: Plugins, log: Logger) -> None:
    """Raises ConfigError if the node lacks a protection or a limit that its directory records. Changes nothing."""
    if config.is_for_commands:  # closed_store.py refuses the writes that need them
        return
    recorded = read_required(config.data_dir)
    selected = [*selected_protections(config), *selected_limits(config)]
    observers = named("observers", config.observers)
    new = {name: each for name, each in observers.items() if name not in (AUDIT_LOG, *recorded)}
    protecting = [name for name in selected if name not in new]
    # A new observer replaces another only if it is required, which only an open one says.
    if omitted(recorded, selected, protecting) != omitted(recorded, selected, selected):
        flags = await are_required(list(new.values()), config, plugins, log)
        protecting += [name for name, is_required in zip(new, flags, strict=True) if is_required]
    if lacking := omitted(recorded, selected, protecting):
        data_dir = config.data_dir.absolute()
        raise ConfigError(
            f"{data_dir} has had {', '.join(lacking)}, and this process omits that: pass the same settings in every "
            f"process. If the omission is intended, run `{forget_command(data_dir, lacking)}`"
        )

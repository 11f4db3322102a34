"""Refuses a start that would lose a store's protections.

A node inherits no protection from its directory's record. Functions and credentials cannot be recorded, and a cloned disk
would upload to production's backup without being given any URL.
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Collection

from trimaran.hooks.loader import Plugins
from trimaran.hooks.log import Logger
from trimaran.node import ConfigError, NodeConfig
from trimaran_settings.preflight import are_required
from trimaran_settings.protections import (
    AUDIT_LOG,
    FORGET_VARIABLE,
    LIMITS,
    forget_command,
    forgotten_in,
    named,
    omitted,
)
from trimaran_settings.record import forget, read_forgettable, read_required, selected_protections


async def require_recorded(config: NodeConfig, plugins: Plugins, log: Logger) -> None:
    """Raises ConfigError if the node lacks a protection that its directory records. Changes nothing."""
    selected = selected_protections(config)
    forgotten = set(forgotten_in(os.environ)).difference(selected)
    recorded = [name for name in read_required(config.data_dir) if name not in forgotten]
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
            f"process. If the omission is intended, run `{forget_command(data_dir, lacking)}`, or set "
            f"{FORGET_VARIABLE}={shlex.quote(','.join(lacking))}"
        )


def forget_by_variable(config: NodeConfig, given: Collection[str]) -> None:
    """Forget what the variable names, unless the node has it. `given` are its keywords. Raises ConfigError, OSError."""
    named_ones = set(forgotten_in(os.environ)).difference(selected_protections(config), set(given) & set(LIMITS))
    if names := named_ones and named_ones.intersection(read_forgettable(config.data_dir)):
        forget(config.data_dir, names)

"""The settings that select the storage and its options, for commands that open a member's data."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from trimaran.failures import reason_of
from trimaran.file_status import exists
from trimaran.node import ConfigError, NodeConfig
from trimaran_cli.settings import F, file_flag, setting_flag, take_file
from trimaran_settings.plugin_options import PluginOptions, with_option_flags


def stopped_member(
    data_dir: Path, storage: str, log_storage: str, plugin_options: PluginOptions, wrappers: Sequence[str] = ()
) -> NodeConfig:
    """For commands that open the data of a member that is not running."""
    return NodeConfig(
        data_dir=data_dir,
        storage=storage,
        log_storage=log_storage,
        wrappers=wrappers,
        listen_client_urls=(),
        plugin_options=plugin_options or {},
    )


def _take_known(ctx: click.Context, param: click.Parameter, path: Path | None) -> PluginOptions:
    try:
        is_missing = path is not None and not exists(path)
    except OSError as error:
        raise click.BadParameter(f"cannot read {path}: {reason_of(error)}", ctx, param) from error
    if is_missing:
        if ctx.get_parameter_source(param.name or "") is ParameterSource.ENVIRONMENT:
            return {}  # the variable is meant for a member, and this host may not run one
        raise click.BadParameter(f"{path} does not exist", ctx, param)
    return take_file(ctx, param, path, others=True)


def _add_options(ctx: click.Context, _param: click.Parameter, given: Sequence[tuple[str, Any]]) -> None:
    try:
        ctx.params["plugin_options"] = with_option_flags(ctx.params.get("plugin_options") or {}, given or ())
    except ConfigError as error:
        raise click.UsageError(str(error), ctx) from error


def plugin_option_flags(command: F) -> F:
    """The command gets `plugin_options`, from `--config-file` and `--plugin-option`."""
    command = setting_flag("plugin_option", callback=_add_options, expose_value=False)(command)
    return file_flag(_take_known, "The member's configuration file, for its plugins and their options.")(command)


def data_flags(command: F) -> F:
    """The command gets `storage`, `log_storage`, `wrappers` and `plugin_options`."""
    for name in ("wrappers", "log_storage", "storage"):
        command = setting_flag(name)(command)
    return plugin_option_flags(command)


#: For commands without a `--name` of their own.
member_name_flag = click.option("--name", expose_value=False, help="The member, if the configuration file has several.")

"""`trimaran serve`: one member, with etcd's flags, until it gets a signal."""

from __future__ import annotations

import gc
import os
import signal
import sys
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

import click
import trio

from trimaran import __version__
from trimaran.build import running_build
from trimaran.failures import StartupError, failures_of
from trimaran.hooks.loader import PluginError, Plugins
from trimaran.hooks.log import Logger
from trimaran.node import DEFAULT_CLIENT_URL, ConfigError, Node, NodeConfig, NodeRemovedError
from trimaran_backup.launcher import Launcher as BackupLauncher
from trimaran_cli.memory import keep_freed_memory
from trimaran_cli.settings import (
    SettingsCommand,
    doubtful,
    not_followed,
    refuse_variables,
    serve_flags,
    source_of,
    with_places,
)
from trimaran_cli.supervisor import Supervisor
from trimaran_host.client_log import hide_client_keys
from trimaran_host.process import tune_process
from trimaran_host.server import mark_earlier_backup, sharing_as_server
from trimaran_host.starting.discovery import Discovery
from trimaran_host.starting.sequence import start_node
from trimaran_settings.build import node_config
from trimaran_settings.logs import make_logger
from trimaran_settings.paths import require_fixed_places
from trimaran_settings.selection import OptionsReport, check_options
from trimaran_support.draining import drain_all
from trimaran_support.log_output import drain_outputs


class Launcher(NamedTuple):
    """The context object of a program that invokes `serve`. `ready` gets a line about the member once it serves clients."""

    ready: Callable[[str], None]


@click.command(cls=SettingsCommand, context_settings={"show_default": True})
@serve_flags
def serve(
    plugin_options: Mapping[str, Mapping[str, Any]],
    log_level: str | None,
    log_outputs: str,
    log_format: str | None,
    **flags: Any,
) -> None:
    """Run one member until SIGTERM or Ctrl-C.

    The flags are etcd's. Each can also be set by an environment variable (TRIMARAN_DATA_DIR for --data-dir, or etcd's,
    ETCD_DATA_DIR) or in the file given with --config-file (data-dir = "..."). A flag overrides a variable, TRIMARAN_
    overrides ETCD_, a variable overrides the file. `trimaran config show` shows where each setting comes from.
    """
    ctx = click.get_current_context()
    config, discovery, report = checked_settings(ctx, plugin_options, flags)
    try:
        log = make_logger(log_level or "info", log_outputs, log_format, member=config.name)
    except OSError as error:
        raise click.UsageError(f"--log-outputs cannot be used: {error}") from error
    report.log_to(log)
    keep_freed_memory()
    tune_process()
    mark_earlier_backup(config.data_dir)
    try:
        trio.run(_serve, config, discovery, log, flags)
    except BaseExceptionGroup as group:
        drain_outputs()
        known, rest = group.split(StartupError)
        if known is None or rest is not None:
            raise
        leaves = failures_of(known)
        if all(isinstance(error, NodeRemovedError) and not error.should_restart for error in leaves):
            click.echo(str(leaves[0]), err=True)  # exit code 0: a supervisor must not start a removed member again
        else:
            raise click.ClickException("; ".join(str(error) for error in leaves)) from group


def checked_settings(
    ctx: click.Context, plugin_options: Mapping[str, Mapping[str, Any]], flags: Mapping[str, Any]
) -> tuple[NodeConfig, Discovery, OptionsReport]:
    """Build and check the config. The report also lists ignored etcd settings and variables. Raises click's errors."""
    refuse_variables(ctx)
    try:
        config = node_config(plugin_options or {}, flags)
        require_fixed_places(config)
        discovery, report = Discovery.of(flags), check_options(config, Plugins())
        return (
            config,
            discovery,
            report._replace(unused=[*not_followed(ctx), *report.unused], doubtful=doubtful(ctx, config)),
        )
    except ConfigError as error:
        raise click.UsageError(with_places(ctx, str(error))) from error
    except PluginError as error:
        raise click.ClickException(str(error)) from error


async def _serve(config: NodeConfig, discovery: Discovery, log: Logger, flags: Mapping[str, Any]) -> None:
    ctx = click.get_current_context()
    launcher = ctx.find_object(Launcher)
    given = [str(param.name) for param in ctx.command.params if source_of(ctx, param)]
    supervisor = Supervisor(os.environ, log)
    with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
        started, is_outdated, stopping = False, False, trio.Event()
        starting = trio.CancelScope()

        async def hear() -> None:
            number = await anext(signals)
            log.info("stopping", signal=signal.Signals(number).name)
            supervisor.stopping()
            stopping.set()
            # Before it has started, a member may wait long for the others, so a signal ends it immediately; later it
            # stops in order.
            if not started:
                starting.cancel()

        def outdated() -> None:
            nonlocal is_outdated
            is_outdated = True
            stopping.set()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(hear)
            nursery.start_soon(supervisor.pat)
            hide_client_keys(config)
            with starting:
                async with (
                    start_node(config, given, discovery, Plugins(), log, BackupLauncher(outdated)) as node,
                    sharing_as_server(node, flags),
                ):
                    started = True
                    gc.freeze()  # a million loaded keys are a million objects that no collection needs to scan
                    urls = [url for frontend in node.frontends for url in frontend.urls]
                    if os.isatty(1) and os.isatty(2):
                        drain_outputs()
                        _greet(node)
                    log.info("ready", urls=urls, version=__version__, build=str(running_build()))
                    status = f"serving clients on {', '.join(urls)}"
                    supervisor.ready(status)
                    if launcher is not None:
                        launcher.ready(status)
                    await stopping.wait()
                    await drain_all(node.frontends)
            nursery.cancel_scope.cancel()
        log.info("stopped")
    if is_outdated:
        raise click.ClickException("the backup has newer data than this standby: start it again to restore that")


def _kept(node: Node) -> str:
    storage = node.status().storage
    if storage is None:
        return f"shares its data with the other members, over {node.config.order}"
    return f"stores its data in {node.config.data_dir} ({storage})"


def _greet(node: Node) -> None:
    """Print what runs and what to try next, only on a terminal: programs that collect logs get only JSON."""
    status, config = node.status(), node.config
    urls = node.client_urls
    endpoint = "" if DEFAULT_CLIENT_URL in urls or not urls else f" --endpoints {urls[0]}"
    build, member = running_build(), f"member {config.name} ({status.member_id:x})"
    lines = [
        f"trimaran {__version__} ({build.kind}): {member} of cluster {status.cluster_id:x}",
        f"  {_kept(node)}, revision {status.revision}",
        f"  serves etcd v3 clients on {', '.join(urls)}",
        *([f"  listens for other members on {', '.join(status.peer_urls)}"] if status.peer_urls else []),
        *([f"  runs in {build}"] if build.reason else []),
        "",
        "Try, in another terminal:",
        f"  etcdctl{endpoint} put hello world",
        f"  etcdctl{endpoint} get hello",
        f"  etcdctl{endpoint} watch --prefix '' &",
        "",
        "Stop with Ctrl-C.",
    ]
    click.echo("\n".join(lines))
    sys.stdout.flush()

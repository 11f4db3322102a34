"""`trimaran defrag`: reclaims free pages, from each running member in turn or from a data directory."""

from __future__ import annotations

import sys
from collections.abc import Awaitable
from contextlib import closing
from pathlib import Path

import click
import trio

from trimaran.api import messages as pb
from trimaran.api.errors import ApiError
from trimaran.platforms import require_posix
from trimaran_cli.ctl.calls import call
from trimaran_cli.ctl.denials import show_profile_step
from trimaran_cli.ctl.endpoint import client_urls, cluster_flag, cluster_members
from trimaran_cli.ctl.exits import EXIT_ERROR, Failed
from trimaran_cli.ctl.failures import text_of
from trimaran_cli.ctl.flags import Settings, command
from trimaran_cli.ctl.gotext import duration
from trimaran_cli.ctl.member_keys import rewrite_state
from trimaran_cli.ctl.progress import working
from trimaran_cli.ctl.session import run
from trimaran_cli.storage_flags import data_flags, member_name_flag, stopped_member
from trimaran_cli.values import UserPath
from trimaran_client.remote.connecting import RemoteClient
from trimaran_settings.plugin_options import PluginOptions


@command("defrag")
@cluster_flag
@click.option(
    "--data-dir",
    type=UserPath(exists=True, file_okay=False, path_type=Path),
    help="Defragment this directory instead. Its member must not be running.",
)
@data_flags
@member_name_flag
def defrag(
    settings: Settings,
    words: tuple[str, ...],  # noqa: ARG001 - ignored by etcdctl
    cluster: bool,
    data_dir: Path | None,
    storage: str,
    log_storage: str,
    plugin_options: PluginOptions,
    wrappers: tuple[str, ...],
) -> None:
    """Defragment the storage of the member at each endpoint.

    There is no timeout unless --command-timeout is given. An etcd member serves no other requests while it defragments.
    With --cluster, trimaran members that have no client URL are reached through another member.
    """
    if data_dir is not None:
        _defragment_directory(data_dir, storage, log_storage, plugin_options, wrappers)
        return

    async def work(client: RemoteClient) -> int:
        failures = 0
        patient = client if settings.command_timeout_given else client.using(timeout_s=None)
        members = await cluster_members(client) if cluster else []
        for endpoint in client_urls(members) if cluster else settings.endpoints:
            with working(f"defragmenting {endpoint}"):
                request, url = pb.DefragmentRequest(), settings.url(endpoint)
                job = call(patient, "Maintenance/Defragment", request, pb.DefragmentResponse, endpoint=url)
                failures += await _defragment(endpoint, job)
        for member in members:
            if member.name and not member.clientURLs:  # a member without a name has never started
                with working(f"defragmenting {member.name}"):
                    failures += await _defragment(member.name, rewrite_state(client, member.ID))
        return failures

    if run(settings, work):
        sys.exit(EXIT_ERROR)


def _defragment_directory(
    data_dir: Path, storage: str, log_storage: str, plugin_options: PluginOptions, wrappers: tuple[str, ...]
) -> None:
    require_posix("a store in a directory")
    from trimaran.disk.datadir import is_used
    from trimaran.hooks.loader import PluginError, Plugins
    from trimaran.hooks.storage import StorageError
    from trimaran.node import open_directory
    from trimaran.runtime.storage.saved_index import INDEX_FILE
    from trimaran_tools.ownership import keeping_owner

    try:
        if not is_used(data_dir):
            raise Failed(f"{data_dir} is not a trimaran data directory: it has no `format` file")
        config = stopped_member(data_dir, storage, log_storage, plugin_options, wrappers)
        with keeping_owner(data_dir), closing(open_directory(config, Plugins())) as opened:
            before = opened.state.size().total
            opened.state.sync()
            (data_dir / INDEX_FILE).unlink(missing_ok=True)  # it may be encrypted with a key that this retires
            opened.state.defragment()
            after = opened.state.size().total
    except (StorageError, PluginError, OSError) as error:
        raise Failed(str(error)) from error
    click.echo(f"Finished defragmenting {data_dir}: {before} bytes before, {after} bytes now")


async def _defragment(endpoint: str, job: Awaitable[object]) -> int:
    """Await one defragmentation, and print its outcome. Returns the number of failures."""
    began = trio.current_time()
    error = None
    try:
        await job
    except ApiError as failure:
        error = failure
    took = duration(trio.current_time() - began)
    if error:
        click.echo(f"Failed to defragment etcd member[{endpoint}]. took {took}. ({text_of(error)})", err=True)
        show_profile_step(error)
        return 1
    click.echo(f"Finished defragmenting etcd member[{endpoint}]. took {took}")
    return 0

"""`trimaran cluster init` and `trimaran cluster run`: their flags, and what they print."""

from __future__ import annotations

import os
import re
import shlex
import socket
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from itertools import takewhile
from pathlib import Path
from typing import Any, Final

import click
import trio

from trimaran.failures import StartupError, failures_of
from trimaran.file_status import exists, is_dir, seems
from trimaran.hooks.option_fields import reference_in
from trimaran.hooks.order import AwayError, SharedLogError
from trimaran.node import NodeConfig
from trimaran_cli.ctl.printer_keys import counted
from trimaran_cli.deployment.certificates import CERTIFICATE_DAYS
from trimaran_cli.deployment.changes import directory_argument, scp_target
from trimaran_cli.deployment.composing import check_member, compose, trial_member
from trimaran_cli.deployment.contents import cluster_files
from trimaran_cli.deployment.directory import (
    creating_backup_folder,
    member_folders,
    require_empty,
    shell_word,
    write_files,
)
from trimaran_cli.deployment.omissions import require_carried_over
from trimaran_cli.deployment.plan import CA_FOLDER, LOG_FILE, PROFILE, Member, parse_hosts, plan_members
from trimaran_cli.deployment.product import Product, read_product
from trimaran_cli.deployment.runner import Runner
from trimaran_cli.deployment.seeding import Source, write_seeded
from trimaran_cli.plugin_flags import PluginFlag
from trimaran_cli.settings import F
from trimaran_cli.values import Parsed, PluginOption, UserPath
from trimaran_settings.config_file import CONFIG_DIR
from trimaran_settings.model import SETTINGS
from trimaran_settings.plugin_options import PluginOptions, overlaid, with_option_flags, with_order_options
from trimaran_support.s3_url import SCHEME
from trimaran_tools.snapshot_file import RestoreError

Options = Sequence[tuple[str, Any]]
_SOURCE_ADVICE: Final = "\nIf the source needs other options than the members, pass them with --source-plugin-option."


def backup_location(text: str) -> str:
    """Validate a backup location. A path is made absolute, because each member runs in its own folder."""
    is_s3 = re.fullmatch(r"s3://[\w.-]+(/.*)?", text)
    if not text or not text.isprintable() or (":/" in text and not is_s3):
        raise ValueError(f"{text!r} is neither a directory nor s3://BUCKET/PREFIX")
    if os.path.expanduser(text).startswith("~"):
        raise ValueError(f"the home directory in {text!r} is unknown: pass an absolute path")
    return text if is_s3 else str(Path(os.path.expanduser(text)).absolute())


def _plugin_flag(name: str, text: str, **options: Any) -> Callable[[F], F]:
    return click.option(
        f"--{SETTINGS[name].key}", cls=PluginFlag, type=Parsed(SETTINGS[name].syntax), help=text, **options
    )


@click.command()
@directory_argument
@click.option(
    "--hosts",
    type=parse_hosts,
    metavar="HOSTS",
    show_default="three members on this machine",
    help="Comma-separated DNS names or IP addresses, one for each member.",
)
@click.option(
    "--port",
    type=click.IntRange(1, 65_000),
    default=2379,
    show_default=True,
    help="Client port; the peer port and other members on the same machine use the ports after it.",
)
@click.option(
    "--config-file",
    type=UserPath(exists=True, dir_okay=False, path_type=Path),
    help="TOML file, as for `serve`, whose plugins, options, policy and other settings every member gets. Flags override it.",
)
@click.option(
    "--tiebreaker",
    metavar="NAME",
    help="Member at a distant site, such as m3. It votes, but hands the leadership on, and users' profiles omit it.",
)
@click.option(
    "--backup-url",
    type=backup_location,
    metavar="URL",
    show_default="DIRECTORY/backup; none with --hosts",
    help="Shared directory or s3://BUCKET/PREFIX for the continuous backup.",
)
@click.option("--no-backup", is_flag=True, help="Create the cluster without a continuous backup.")
@click.option(
    "--from",
    "origin",
    type=UserPath(exists=True, path_type=Path),
    help="Closed data directory or snapshot file whose keys, history and leases the cluster begins with.",
)
@click.option(
    "--encryption-key-file",
    type=UserPath(dir_okay=False, path_type=Path),
    show_default="the one that the store was last opened with",
    help="Key file of an encrypted --from.",
)
@click.option("--plaintext", is_flag=True, help="Copy an encrypted --from into a cluster that is not encrypted.")
@click.option(
    "--source-plugin-option",
    type=PluginOption(),
    multiple=True,
    show_default="those that the store has recorded, or else --plugin-option",
    help="Option of the storage or a wrapper of --from: KIND.NAME.OPTION=VALUE.",
)
@_plugin_flag("storage", "Storage backend. Over a shared log, it is used for a state cache.")
@_plugin_flag("log_storage", "Storage backend for the Raft log.")
@click.option(
    "--transport",
    cls=PluginFlag,
    metavar="PLUGIN",
    show_default="tls",
    help="Transport between the members, such as nacl.",
)
@_plugin_flag(
    "wrappers", "Storage wrappers. A key is created for `encrypted`, or for the backup if another one encrypts."
)
@_plugin_flag("auth_passwords", "Plugin that checks passwords.")
@_plugin_flag("auth_token", "Plugin that issues or checks tokens.")
@_plugin_flag(
    "auth_callers", "Plugins that identify users by their connection. `certificate` is added, unless it is listed."
)
@_plugin_flag(
    "authorization", "Authorizers, in the order in which they are consulted. `policy` is added, unless it is listed."
)
@_plugin_flag("admission", "Admission checks.")
@_plugin_flag("observers", "Observers.")
@_plugin_flag("order", "Replication backend, such as postgresql.", show_default="raft")
@click.option("--order-option", type=PluginOption(), multiple=True, help="Its option: NAME=VALUE, such as dsn=...")
@click.option(
    "--plugin-option", type=PluginOption(), multiple=True, help="Any plugin's option: KIND.NAME.OPTION=VALUE."
)
def init(
    directory: Path,
    hosts: list[str] | None,
    port: int,
    config_file: Path | None,
    tiebreaker: str | None,
    backup_url: str | None,
    no_backup: bool,
    origin: Path | None,
    encryption_key_file: Path | None,
    plaintext: bool,
    transport: str | None,
    source_plugin_option: Options,
    order_option: Options,
    plugin_option: Options,
    plugin_options: PluginOptions | None = None,
    **plugins: Any,
) -> None:
    """Create a cluster with TLS, access control and continuous backup.

    Writes the certificates, a folder for each member, and a client profile with root's credential. DIRECTORY must be new
    or empty: nothing is ever overwritten. Nothing is written unless the plugins accept their options. A plugin that is
    given as the path of a .py file is copied to each member's folder.
    """
    if encryption_key_file and not origin:
        raise click.UsageError("--encryption-key-file is for --from; to encrypt the cluster, pass --wrappers encrypted")
    if source_plugin_option and not origin:
        raise click.UsageError("--source-plugin-option is for --from")
    if plaintext and not origin:
        raise click.UsageError("--plaintext is for --from")
    try:
        members = plan_members(hosts or (), port, tiebreaker)
        product = read_product(config_file) if config_file else Product()
        if product.backup_url and not (backup_url or no_backup):
            backup_url = backup_location(product.backup_url)
        backup_setting = _backup_setting(backup_url, no_backup=no_backup, is_remote=bool(hosts))
        plugins |= {name: value for name, value in product.selected.items() if plugins.get(name) is None}
        transport = _transport(transport, plugins.pop("transports", ()))
        require_empty(directory)
        if not hosts:
            require_free_ports(members)
        options = with_order_options(plugin_options or {}, plugins["order"] or "raft", order_option)
        options, source = with_option_flags(options, plugin_option), None
        if origin:
            selected = {name: value for name, value in plugins.items() if value}
            target = NodeConfig(**selected, plugin_options=overlaid(product.local_options, options))
            source = Source(origin, encryption_key_file, target, with_option_flags({}, source_plugin_option))
            source.require_outside(directory)
        if source and (source.wrappers or source.keys is not None) and plugins["wrappers"] is None and not plaintext:
            plugins["wrappers"] = source.wrappers or ("encrypted",)  # plain names, so `compose` requires installed ones
        chosen = compose(backup_setting, transport, overlaid(product.options, options), plugins, product)
        files = cluster_files(directory, members, chosen)
        with trial_member(files, members[0]) as tried:
            notes = []
            if source:
                notes = require_carried_over(
                    source, tried.loaded_config, backup_url, product.keywords, plaintext=plaintext
                )
            check_member(tried, is_remote=bool(hosts))
        with ExitStack() as stack:
            if not (no_backup or hosts or (backup_url or "").startswith(SCHEME)):
                folder = Path(backup_url or directory.absolute() / "backup")
                stack.enter_context(creating_backup_folder(folder, directory))
            if source:
                write_seeded(directory, files, members, source)
            else:
                write_files(directory, files)
        if source and not no_backup:
            click.echo(_backup_note(directory, backup_url))
        for line in (*product.notes, *notes):
            click.echo(line)
    except (OSError, ValueError, StartupError, AwayError, RestoreError, SharedLogError) as error:
        has_own_place = (
            origin and seems(is_dir, origin) and any(name.startswith("storage.") for name, _ in plugin_option)
        )
        advice = _SOURCE_ADVICE if has_own_place and not source_plugin_option else ""
        raise click.ClickException(f"cannot create the cluster in {directory}: {error}{advice}") from error
    features = "TLS and access control, but no backup" if no_backup else "TLS, access control and continuous backup"
    click.echo(f"Created {counted(len(members), 'member')} in {directory}, with {features}.")
    click.echo(f"Keep {directory / CA_FOLDER} and {directory / PROFILE.parent} private: their keys give full access.")
    click.echo(f"Renew the certificates within {CERTIFICATE_DAYS} days: trimaran cluster renew {shell_word(directory)}")
    if (key := members[0].folder / "data.key") in files:
        click.echo(f"Keep a copy of {directory / key} elsewhere: without it, the data and the backup are lost.")
    if (key := members[0].folder / "backup.key") in files:
        click.echo(f"Keep a copy of {directory / key} elsewhere: without it, the backup is lost.")
    for line in _access_notes(plugins):
        click.echo(line)
    if chosen.transport and chosen.transport.name == "tcp":
        click.echo("Warning: anyone who can reach a peer port has full access, because tcp has no authentication.")
    if hosts:
        for value in (value for table in chosen.plugin_options.values() for value in table.values()):
            if (reference := reference_in(value)) and not reference[1].startswith(CONFIG_DIR):
                click.echo(f"Provide {reference[1]} on each machine: the secret is not copied.")
        click.echo("\n".join(_steps_for_hosts(directory, members, backup_url)))
    else:
        click.echo(f"Next: trimaran cluster run {shell_word(directory)}")


def _transport(flag: str | None, of_file: Sequence[str]) -> str | None:
    """The members use the transport that a file adds."""
    if flag is None and len(of_file) > 1:
        raise click.UsageError("the file has several transports: choose one with --transport")
    return flag or next(iter(of_file), None)


def _backup_setting(backup_url: str | None, *, no_backup: bool, is_remote: bool) -> str | None:
    """The value of backup-url in the members' files."""
    if no_backup and backup_url:
        raise click.UsageError("--no-backup and --backup-url cannot be combined")
    if no_backup or backup_url:
        return backup_url
    if is_remote:
        raise click.UsageError(
            "members on several machines need a backup that they all share: pass --backup-url with a shared directory "
            "or s3://BUCKET/PREFIX, or pass --no-backup"
        )
    return f"{CONFIG_DIR}/../backup"


def _backup_note(directory: Path, backup_url: str | None) -> str:
    if backup_url and not Path(backup_url).is_relative_to(directory.absolute()):
        return f"The backup now goes to {backup_url}."
    place = backup_url or directory / "backup"
    return f"The backup now goes to {place}, beside the data: a disk failure can destroy both."


def _access_notes(plugins: Mapping[str, Any]) -> Iterator[str]:
    if earlier := list(takewhile(lambda name: name != "policy", plugins["authorization"] or ())):
        yield f"The policy is consulted after {', '.join(earlier)}, which must not deny the users root and task:backup."
    if any(plugins[name] for name in ("auth_passwords", "auth_token", "auth_callers")):
        yield "The policy gives full access to any user that an auth plugin calls root."


def require_free_ports(members: Sequence[Member]) -> None:
    for member in members:
        for port in (member.client_port, member.peer_port):
            try:
                socket.create_server((member.host, port)).close()
            except OSError as error:
                raise click.ClickException(
                    f"cannot listen on {member.host}:{port}: {os.strerror(error.errno or 0)}; "
                    f"pass the first of {2 * len(members)} free ports as --port"
                ) from error


def _steps_for_hosts(directory: Path, members: Sequence[Member], backup_url: str | None) -> Iterator[str]:
    if backup_url and not backup_url.startswith(SCHEME):
        # Only there is it on the shared disk, and owned by the members' user.
        yield f"Create the backup's folder on the shared disk, as the members' user: mkdir {shlex.quote(backup_url)}"
    yield "Next: copy each folder to its machine:"
    for each in members:
        yield f"  scp -rp {shell_word(directory / each.folder)} {scp_target(each.host)}"
    yield "Run it there. The first start waits for all members."
    yield from (f"  on {each.host}: trimaran cluster run {each.name}" for each in members)
    yield f"Then, here: {_first_use(directory)}"


def _first_use(directory: Path) -> str:
    return f". {shell_word(directory / PROFILE)} && trimaran doctor"


@click.command()
@directory_argument
def run(directory: Path) -> None:
    """Run the members in DIRECTORY as processes, until Ctrl-C or SIGTERM.

    DIRECTORY was created by `trimaran cluster init`, or is one member's folder from it. The data is kept. Members take
    their settings only from their member.toml, not from variables. Members that are added or removed meanwhile are
    started or stopped.
    """
    try:
        folders = member_folders(directory)
        logs = directory / LOG_FILE if folders == [directory] else directory / "*" / LOG_FILE
        click.echo(f"Starting {counted(len(folders), 'member')}, logging to {logs}. Stop with Ctrl-C.")
        step = f" In another terminal: {_first_use(directory)}" if seems(exists, directory / PROFILE) else ""
        trio.run(Runner(directory, f"Ready.{step}").run)
    except OSError as error:
        raise click.ClickException(str(error)) from error
    except BaseExceptionGroup as group:
        known, rest = group.split((click.ClickException, OSError))
        if known is None or rest is not None:
            raise
        raise click.ClickException(str(failures_of(known)[0])) from group

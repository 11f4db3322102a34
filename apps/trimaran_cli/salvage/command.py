"""`trimaran salvage`: rescues the data of a damaged member into a new directory, and prints what is lost."""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO, Final

import click
import trio

from trimaran.hooks.loader import PluginError
from trimaran.hooks.storage import StorageError
from trimaran.node import DEFAULT_NAME, DEFAULT_PEER_URL, DEFAULT_TOKEN, ConfigError, NodeConfig
from trimaran_cli.backup import print_adopt_step
from trimaran_cli.ctl.gotext import quote
from trimaran_cli.ctl.printer_keys import counted, printable
from trimaran_cli.deployment.remedies import after_salvage
from trimaran_cli.offline import OfflineCommand
from trimaran_cli.salvage.report import Report, SalvageError
from trimaran_cli.salvage.run import DEFAULT_BUMP, Salvaged
from trimaran_cli.salvage.run import salvage as run_salvage
from trimaran_cli.settings import members_file, setting_flag, warn_of_unused_member_settings
from trimaran_cli.storage_flags import data_flags
from trimaran_cli.values import Parsed, Urls, UserFile, UserPath
from trimaran_settings.build import by_scheme
from trimaran_settings.model import SETTINGS
from trimaran_settings.plugin_options import with_option_flags
from trimaran_support.text import NotTextError, text_of
from trimaran_tools.snapshot_file import RestoreError

#: The exit code if the new directory was written, but something current is lost or doubtful.
INCOMPLETE: Final = 3
_DIRECTORY: Final = UserPath(file_okay=False, path_type=Path)


@click.command(cls=OfflineCommand, context_settings={"show_default": True})
@click.argument("source", type=UserPath(exists=True, file_okay=False, path_type=Path))
@click.argument("target", type=_DIRECTORY)
@click.option("--name", default=DEFAULT_NAME, help="Name of the member.")
@click.option(
    "--initial-advertise-peer-urls",
    type=Urls(),
    default=DEFAULT_PEER_URL,
    help="Peer URLs of the member; use the same for `trimaran serve`.",
)
@click.option(
    "--initial-cluster-token", default=DEFAULT_TOKEN, help="Token that distinguishes the new cluster from the old."
)
@click.option(
    "--wal-dir",
    type=_DIRECTORY,
    show_default="in TARGET",
    help="Directory for the new Raft log. It must not exist, or must be empty. SOURCE knows where its own log is.",
)
@setting_flag("transports")
@data_flags
@click.option(
    "--source-plugin-option",
    type=Parsed(SETTINGS["plugin_option"].syntax),
    multiple=True,
    help="Like --plugin-option, but only for SOURCE. For a backend whose options say where its data is.",
)
@click.option(
    "--bump-revision",
    type=click.IntRange(min=1),
    show_default=f"{DEFAULT_BUMP} if anything current is lost or doubtful",
    help="Increase the revision by this amount, and mark the history as compacted.",
)
@click.option(
    "--root-password-file",
    type=UserFile("rb"),
    help="If users and roles do not verify: remove them, and enable auth for root with the password in this file.",
)
@click.option(
    "--accept-unverified-auth",
    is_flag=True,
    help="If users and roles cannot be verified, but are not known to be damaged: keep them as they are found.",
)
@click.option("-w", "--write-out", type=click.Choice(["simple", "json"]), default="simple", help="Output format.")
def salvage(
    source: Path,
    target: Path,
    source_plugin_option: Sequence[tuple[str, Any]],
    bump_revision: int | None,
    root_password_file: BinaryIO | None,
    accept_unverified_auth: bool,
    write_out: str,
    **flags: Any,
) -> None:
    """Rescue the data of a damaged member from SOURCE into the new directory TARGET.

    Use it if there is no backup, and no other member has intact data. The member must be stopped. SOURCE
    is only read. TARGET gets everything that verifies, for a new cluster of one member with the same storage and
    encryption. Its disk needs twice the size of SOURCE.

    The report lists each key that is lost or doubtful. The exit code is 0 if all current keys, leases and users were
    rescued, 3 if TARGET was written but some are lost or doubtful, and 1 if nothing was written.
    """
    if root_password_file is not None and accept_unverified_auth:
        raise click.UsageError("--root-password-file and --accept-unverified-auth cannot be combined")
    warn_of_unused_member_settings(click.get_current_context(), into_log=False)
    try:
        config, password = _config(target, flags), _password(root_password_file)
        options = with_option_flags(config.plugin_options, source_plugin_option)
        run = partial(run_salvage, source, config, root_password=password, source_options=options)
        salvaged = trio.run(partial(run, bump_revision=bump_revision, accept_unverified_auth=accept_unverified_auth))
    except ConfigError as error:
        raise click.UsageError(str(error)) from error
    except (SalvageError, RestoreError, StorageError, PluginError, OSError) as error:
        raise click.ClickException(printable(str(error))) from error
    for line in [json.dumps(_as_json(salvaged))] if write_out == "json" else _lines(target, salvaged):
        click.echo(line)
    file = members_file(click.get_current_context())
    if file and (steps := list(after_salvage(file.resolve(), target.resolve()))):
        click.echo("\n".join(steps), err=True)
    else:
        print_adopt_step(target)
    if not salvaged.report.is_complete:
        raise click.exceptions.Exit(INCOMPLETE)


def _config(target: Path, flags: dict[str, Any]) -> NodeConfig:
    flags["plugin_options"] = flags["plugin_options"] or {}
    flags["transports"] = by_scheme(flags["transports"])
    return NodeConfig(
        data_dir=target, listen_client_urls=(), listen_peer_urls=flags["initial_advertise_peer_urls"], **flags
    )


def _password(file: BinaryIO | None) -> bytes | None:
    if file is None:
        return None
    try:
        text = text_of(file.read())  # all of it: the first line alone may pass as UTF-8 although the file is not
    except NotTextError as error:
        raise click.UsageError(f"--root-password-file {file.name} {error}") from None
    password = text.partition("\n")[0].rstrip("\r").encode()
    if not password:
        raise click.UsageError("the first line of --root-password-file is empty")
    return password


def _lines(target: Path, salvaged: Salvaged) -> Iterator[str]:
    """Yield the report as text. Keys are always quoted, so that none can pass for a line of the report."""
    restored, compacted, report = salvaged
    yield from (f"damage: {printable(error)}" for error in report.errors)
    for (main, sub), key in sorted(report.lost_records.items()):
        yield f"lost revision {main}.{sub}: {'its key is unknown' if key is None else quote(key)}"
    for key, revision in sorted(report.lost.items()):
        yield f"lost key {quote(key)}: its newest version, at revision {revision}, is lost, so the key was left out"
    yield from (f"doubtful key {quote(key)}: {reason}" for key, reason in sorted(report.doubtful.items()))
    if report.may_lack_keys:
        yield "unknown keys: keys that only the lost revisions had are missing, and cannot be listed"
    yield from (f"every key is doubtful: {doubt}" for doubt in report.doubts)
    yield from (f"warning: {change}" for change in report.changes)
    yield from (f"note: {note}" for note in report.notes)
    history = f", history from revision {compacted}" if compacted else ""
    yield (
        f"salvaged {target}: revision {restored.revision} (was {report.revision}){history}, "
        f"{counted(restored.records, 'record')}, member {restored.member_id:x} of cluster {restored.cluster_id:x}"
    )
    yield _verdict(report)


def _verdict(report: Report) -> str:
    if report.is_complete:
        return "all current keys, leases and users were rescued"
    doubtful = "all" if report.doubts else f"{len(report.doubtful):,}"
    lost = f"{'at least ' if report.may_lack_keys or report.doubts else ''}{counted(len(report.lost))}"
    return f"incomplete: {lost} lost, {doubtful} doubtful, {counted(len(report.changes), 'warning')}"


def _as_json(salvaged: Salvaged) -> dict[str, Any]:
    """The report as JSON. Keys are in base64, as in the JSON of every other command."""
    restored, compacted, report = salvaged
    return {
        "complete": report.is_complete,
        "revision": restored.revision,
        "source_revision": report.revision,
        "compact_revision": compacted,
        "lost_keys": [{"key": _base64(key), "revision": at} for key, at in sorted(report.lost.items())],
        "doubtful_keys": [{"key": _base64(key), "reason": why} for key, why in sorted(report.doubtful.items())],
        "lost_revisions": [
            {"revision": main, "sub": sub, "key": None if key is None else _base64(key)}
            for (main, sub), key in sorted(report.lost_records.items())
        ],
        "unknown_keys_lost": report.may_lack_keys,
        "every_key_doubtful": report.doubts,
        "warnings": report.changes,
        "notes": report.notes,
        "damage": report.errors,
    }


def _base64(key: bytes) -> str:
    return b64encode(key).decode()

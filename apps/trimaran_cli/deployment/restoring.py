"""`trimaran cluster restore`: every member at the same point of the backup, or with the data of one store or snapshot.

The steps: restore beside the old data, or into a new log; mark every member's file, so that none starts; move the old data
aside and the new into place; and unmark the files, with a new token or log. So members with old and new data never run
together, and after an interruption the command simply starts over.
"""

from __future__ import annotations

import os
import secrets
import shutil
import time
from collections.abc import Sequence
from contextlib import ExitStack, chdir, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any, Final

import click

from trimaran.disk.datadir import LOG_LINK, is_used, read_format
from trimaran.disk.fsync import fsync_dir
from trimaran.disk.listing import matching
from trimaran.file_status import exists, is_dir, is_file, is_mount, is_symlink
from trimaran.hooks.option_fields import reference_in
from trimaran.hooks.order import SharedLogError
from trimaran.node import NodeConfig
from trimaran_backup.catalog import Catalog, Target, only_catalog
from trimaran_backup.errors import ArchiveError
from trimaran_backup.urls import open_destination
from trimaran_cli.backup import restore_point
from trimaran_cli.deployment.changes import (
    Changes,
    directory_argument,
    dry_run_flag,
    mark,
    move,
    unused_name,
    write_all,
)
from trimaran_cli.deployment.commands import backup_location
from trimaran_cli.deployment.delivery import instructions, parcel_of, write_steps
from trimaran_cli.deployment.directory import read_text, shell_word
from trimaran_cli.deployment.existing import Deployment, MemberFolder, maintaining, read_toml
from trimaran_cli.deployment.members import plan_profiles, stopping_advice
from trimaran_cli.deployment.seeding import Restore, Source, log_flags
from trimaran_cli.into_log import target_directory
from trimaran_cli.values import PluginOption, TimeType, UserPath
from trimaran_settings.config_file import REMOVAL_MARK, RESTORE_MARK
from trimaran_settings.plugin_files import loader_for
from trimaran_settings.plugin_options import with_order_options
from trimaran_support.belongings import adopt
from trimaran_support.times import format_time
from trimaran_tools.ownership import keeping_owner
from trimaran_tools.plaintext import require_encrypted
from trimaran_tools.restore import Restored
from trimaran_tools.snapshot_file import RestoreError, keyring_of

#: In a member's folder. It has only what the backup has too, so a failure or the next attempt deletes it.
_STAGING: Final = ".restoring"


@click.command()
@directory_argument
@click.option("--to", type=TimeType(), metavar="TIME", help="Restore the state just before this time.")
@click.option("--to-rev", type=click.IntRange(min=1), help="Restore this revision.")
@click.option(
    "--from",
    "source",
    type=backup_location,
    metavar="URL",
    help="Another continuous backup, one folder in it, a snapshot file, or a data directory from `trimaran salvage`.",
)
@click.option(
    "--encryption-key-file",
    type=UserPath(dir_okay=False, resolve_path=True, path_type=Path),
    show_default="the cluster's, except for a snapshot file",
    help="Key file of an encrypted --from.",
)
@click.option("--plaintext", is_flag=True, help="Restore an encrypted --from even if the cluster is not encrypted.")
@click.option(
    "--bump-revision",
    type=click.IntRange(min=0),
    default=0,
    help="Increase the revision by this amount and compact the history, for clients that you cannot restart.",
)
@click.option(
    "--order-option",
    type=PluginOption(),
    multiple=True,
    show_default="with postgresql, a new schema",
    help="Over a shared log: NAME=VALUE for the location of the new one.",
)
@dry_run_flag
def restore(
    directory: Path,
    to: float | None,
    to_rev: int | None,
    source: str | None,
    encryption_key_file: Path | None,
    plaintext: bool,
    bump_revision: int,
    order_option: Sequence[tuple[str, Any]],
    dry_run: bool,
) -> None:
    """Restore all members of a stopped cluster from its backup, by default to the latest point.

    The present data is kept, as data.old.N in each member's folder, or in its PostgreSQL schema.
    """
    if to is not None and to_rev is not None:
        raise click.UsageError("--to and --to-rev cannot be combined")
    try:
        with maintaining(directory, is_restore=True) as deployment, ExitStack() as stack:
            _require_stopped(deployment.listed)
            members = [each for each in deployment.members if REMOVAL_MARK not in each.marks]
            changes = Changes(deployment)
            if deployment.lost:
                _plan_without_lost(changes, deployment, members)
            target = Target(to_rev, None if to is None else int(to))
            if source and (is_file(Path(source)) or is_used(Path(source))):
                state = _single_state(Path(source), target, members, encryption_key_file)
                if not plaintext and state.is_encrypted():
                    _require_encrypted(members, source)
                fill = stack.enter_context(state.opened(bump_revision))
            else:
                if encryption_key_file and not plaintext:
                    _require_encrypted(members, source or "the backup")
                catalog = _only_catalog(members[0], source)
                point = f"revision {to_rev}" if to_rev else "the latest" if to is None else format_time(int(to))
                click.echo(f"The point to restore is {point}.")
                if dry_run:  # the restore checks this itself, and also tries files that the listing shows as unusable
                    catalog.plan(target)
                source = str(catalog.folder)
                fill = _from_backup(source, target, bump_revision, encryption_key_file)
            job = _Restore(source, fill, members)
            if members[0].transport is None:
                job.plan_new_log(changes, dict(with_order_options({}, "new", order_option).get("order.new", {})))
            elif order_option:
                raise click.UsageError("--order-option is for a cluster over a shared log, such as PostgreSQL")
            else:
                job.plan_directories(changes)
            start = "start the members" if members[0].is_remote else f"trimaran cluster run {shell_word(directory)}"
            changes.notes.append(f"Next: {start}")
            if not bump_revision:
                changes.notes.append("Then restart the clients, which may have seen later revisions.")
            try:
                changes.apply(dry_run=dry_run)
            finally:  # or the old members might have no space to start
                for each in () if dry_run else members:
                    shutil.rmtree(each.folder / _STAGING, ignore_errors=True)
    except (ArchiveError, RestoreError, SharedLogError) as error:
        raise click.ClickException(str(error)) from error


def _plan_without_lost(changes: Changes, deployment: Deployment, members: Sequence[MemberFolder]) -> None:
    """Plan to retire the lost members. The advice is printed first: a repeated command may no longer know of them."""
    for name, lost in deployment.lost.items():
        retired, host = changes.retire_lost(lost), " --host HOST" if lost.is_remote else ""
        click.echo(
            f"The restored cluster lacks {name}. After the restore, never start it again, but replace it: "
            f"trimaran cluster replace-member {shell_word(deployment.directory)} {name} NEW{host}"
        )
        if lost.is_remote:
            click.echo(stopping_advice(lost, retired))
    plan_profiles(changes, deployment, members)


def _require_stopped(members: Sequence[MemberFolder]) -> None:
    if running := [each.name for each in members if each.is_running]:
        raise click.ClickException(
            f"stop all members first; these are running: {', '.join(running)}. If they are still stopping, retry in 20 s"
        )


def _require_encrypted(members: Sequence[MemberFolder], source: str) -> None:
    advice = "create an encrypted cluster with `trimaran cluster init`, or pass --plaintext"
    for config in (each.loaded_config for each in members):
        require_encrypted(config, loader_for(config), source, advice)


def _only_catalog(member: MemberFolder, source: str | None) -> Catalog:
    """The folder to restore. Several are refused: the newest may be that of a cluster that has started empty."""
    if not (source := source or member.values["backup_url"]):
        raise click.UsageError(f"{member.file} has no backup-url: pass --from")
    try:
        with chdir(member.folder):
            catalog = only_catalog(open_destination(source), time.time)
    except ArchiveError as error:
        where = " If it is on the members' machines, first copy it here." if member.is_remote else ""
        raise ArchiveError(f"{error}\nUse --from to name the backup, or one folder in it.{where}") from error
    click.echo(f"The backup has {', '.join(map(str, catalog.ranges)) or 'no full snapshot'}.")
    return catalog


def _from_backup(source: str, target: Target, bump_revision: int, key_file: Path | None) -> Restore:
    def fill(config: NodeConfig) -> Restored:
        nonlocal target  # the first call fixes the point for the others
        keys = keyring_of(key_file or _key_file(config, "tasks.backup", "wrapper.encrypted"))
        restored, target, _ = restore_point(source, target, config, keys, bump_revision)
        return restored

    return fill


def _single_state(path: Path, target: Target, members: Sequence[MemberFolder], key_file: Path | None) -> Source:
    if target != Target(None, None):
        raise click.UsageError(f"--to and --to-rev need a continuous backup, but {path} has a single state")
    if any(path.resolve().is_relative_to(each.folder / _STAGING) for each in members):
        raise RestoreError(f"first move {path} out of {_STAGING}, which this command deletes")
    if is_dir(path) and "encrypted" in read_format(path).get("wrappers", "").split(","):
        key_file = key_file or _key_file(members[0].config, "wrapper.encrypted")
    return Source(path, members[0].folder / key_file if key_file else None, members[0].loaded_config, {})


def _key_file(config: NodeConfig, *plugins: str) -> Path | None:
    tables = [config.plugin_options.get(name, {}) for name in plugins]
    return next(
        (Path(file).expanduser() for each in tables if (file := each.get("key_file") or each.get("key-file"))), None
    )


@dataclass
class _Restore:
    source: str
    fill: Restore
    members: Sequence[MemberFolder]
    token: str = field(default_factory=lambda: secrets.token_hex(16))

    def plan_directories(self, changes: Changes) -> None:
        for each in self.members:
            for path in filter(None, (each.data_dir, each.path("wal_dir"))):
                if path.resolve().parent != each.folder or is_mount(path):
                    raise click.ClickException(
                        f"{path} is a mount point, or is not directly in the folder of {each.name}: "
                        "restore each member with `trimaran snapshot restore`"
                    )
            changes.step(f"restore {self.source} for {each.name}", partial(self._stage, each))
        changes.step("keep the members from starting", self._mark)
        for each in self.members:
            data = parcel_of(each, self.token[:8]) / "data" if each.is_remote else each.data_dir
            staged, old = each.folder / _STAGING / "data", unused_name(Path(f"{data}.old"))
            wal = None if each.is_remote else each.path("wal_dir")
            if wal and (exists(wal) or is_symlink(data / LOG_LINK)):
                changes.step(
                    f"keep {changes.shown(wal)} with the old data", partial(_move_log, data, wal, data / "wal")
                )
            if exists(data) or (wal and exists(wal)):
                changes.step(f"move {changes.shown(data)} to {changes.shown(old)}", partial(move, data, old))
            changes.step(f"put the restored data in {changes.shown(data)}", partial(move, staged, data))
            if wal:
                changes.step(f"put its log in {changes.shown(wal)}", partial(_move_log, data, data / "wal", wal))
        changes.step(
            "let them start, with a new initial-cluster-token",
            partial(self._unmark, {"initial-cluster-token": self.token}),
        )
        self._plan_delivery(changes)

    def plan_new_log(self, changes: Changes, options: dict[str, Any]) -> None:
        config = self.members[0].config
        if any(each.values["order_option"] for each in self.members):
            raise click.ClickException(f"first move order-option to the table [plugins.order.{config.order}]")
        if config.order == "postgresql":
            options.setdefault("schema", f"trimaran_{self.token[:8]}")
            old = config.order_options.get("schema", "trimaran")
            click.echo(f"The present data stays in the schema {old}. Drop it when you no longer need it.")
        place = f"the schema {options['schema']}" if "schema" in options else "a new log"
        changes.step(f"restore {self.source} into {place}", partial(self._fill_log, options))
        changes.step("keep the members from starting", self._mark)
        changes.step(
            f"let them start over {place}", partial(self._unmark, {"plugins": {"order": {config.order: options}}})
        )
        self._plan_delivery(changes)

    def _stage(self, member: MemberFolder) -> None:
        staging = member.folder / _STAGING
        with suppress(FileNotFoundError):
            shutil.rmtree(staging)
        staging.mkdir(mode=0o700)
        owner = (member.data_dir if exists(member.data_dir) else member.folder).stat()
        if os.geteuid() == 0:
            os.lchown(staging, owner.st_uid, owner.st_gid)
        with keeping_owner(staging):
            self._fill_staging(member, staging)

    def _fill_staging(self, member: MemberFolder, staging: Path) -> None:
        # After an interrupted change of the members, their files list different ones.
        listed = ",".join(
            f"{each.name}={url}" for each in self.members for url in each.config.initial_advertise_peer_urls
        )
        config = replace(
            member.loaded_config, data_dir=staging / "data", initial_cluster=listed, initial_cluster_token=self.token
        )
        with chdir(member.folder):
            self._restore(member, replace(config, wal_dir=config.wal_dir and staging / "wal"))
        if config.wal_dir:  # keep the log among the data until the switch, without its link, which scp would follow
            (config.data_dir / LOG_LINK).unlink()
            move(staging / "wal", config.data_dir / "wal")
        if member.transport and member.transport.keys:  # its key may be among the data, which may have been moved
            for key in matching(member.folder, f"{member.data_dir.name}*/{member.transport.keys.file_name}")[:1]:
                write_all({staging / "data" / key.name: read_text(key)})

    def _fill_log(self, options: dict[str, Any]) -> None:
        member = self.members[0]
        with chdir(member.folder), target_directory(log_flags(member.loaded_config, options)) as made:
            assert made is not None
            self._restore(member, replace(member.loaded_config, data_dir=made, order="raft", state_cache_dir=None))

    def _restore(self, member: MemberFolder, config: NodeConfig) -> None:
        restored = self.fill(config)
        adopt(config.data_dir, will_move=True)
        click.echo(f"Restored revision {restored.revision}{f' for {member.name}' if member.transport else ''}.")

    def _mark(self) -> None:
        _require_stopped(self.members)
        for each in self.members:
            mark(each, RESTORE_MARK)
        _require_stopped(self.members)

    def _unmark(self, settings: dict[str, Any]) -> None:
        tables = {each.name: read_toml(each.file)["members"][each.name].unwrap() for each in self.members}
        for each in self.members:
            file = read_toml(each.file)
            del file[RESTORE_MARK]
            for name in file["members"].keys() - tables.keys():
                del file["members"][name]
            _update(file, settings | {"members": tables})
            write_all({each.file: file.as_string()})

    def _plan_delivery(self, changes: Changes) -> None:
        remote = [each for each in self.members if each.is_remote]
        for each in remote:
            parcel = parcel_of(each, self.token[:8])
            changes.step(
                f"write the steps for {each.host} to {changes.shown(parcel)}", partial(write_steps, each, parcel)
            )
        changes.notes.extend(instructions(remote, self.token[:8]) if remote else ())


def _move_log(data: Path, source: Path, target: Path) -> None:
    """Moves a wal-dir, and points the link in `data` to it. Even if it is lost: old data must not use the new log."""
    if exists(source):
        move(source, target)
    if is_symlink(link := data / LOG_LINK) or source.parent == data:  # old data may have had no wal-dir
        link.unlink(missing_ok=True)
        link.symlink_to(os.path.relpath(target, data))
        fsync_dir(data)


def _update(table: Any, values: dict[str, Any]) -> None:
    for key, value in values.items():
        if isinstance(value, dict) and key in table and not reference_in(value):
            _update(table[key], value)
        else:
            table[key] = value

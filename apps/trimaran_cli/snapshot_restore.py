"""`trimaran snapshot restore`: creates a data directory from a snapshot or a continuous backup."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

from trimaran.hooks.loader import PluginError, Plugins
from trimaran.hooks.order import AwayError, SharedLogError
from trimaran.hooks.storage import StorageError
from trimaran.node import DEFAULT_NAME, ConfigError, NodeConfig
from trimaran_backup.catalog import Target
from trimaran_backup.errors import ArchiveError
from trimaran_cli.backup import names_archive, print_adopt_step, restore_point
from trimaran_cli.into_log import target_directory
from trimaran_cli.key_file_flag import key_file_flag
from trimaran_cli.new_member import new_member_flags
from trimaran_cli.offline import OfflineCommand
from trimaran_cli.settings import require_destination, warn_of_unused_member_settings
from trimaran_cli.snapshot_source import SnapshotSource, local_file
from trimaran_cli.values import TimeType, UserPath
from trimaran_settings.build import by_scheme
from trimaran_support.belongings import adopt
from trimaran_tools.new_directory import check_target, mark_incomplete
from trimaran_tools.ownership import keeping_owner
from trimaran_tools.restore import run_restore
from trimaran_tools.snapshot_file import RestoreError, keyring_of


@click.command(cls=OfflineCommand, context_settings={"show_default": True})
@click.argument("file")
@click.option("--to", metavar="TIME", help="With a continuous backup: restore the state just before this time.")
@click.option("--to-rev", type=click.IntRange(min=1), help="With a continuous backup: restore this revision.")
@click.option(
    "--to-index",
    type=click.IntRange(min=1),
    help="With a continuous backup: restore up to this log entry, as printed by the restore of another member.",
)
@click.option("--name", default=DEFAULT_NAME, help="Name of the member.")
@click.option(
    "--data-dir",
    type=UserPath(file_okay=False, path_type=Path),
    show_default="NAME.trimaran",
    help="Directory to create. It must not exist, or must be empty.",
)
@click.option(
    "--wal-dir",
    type=UserPath(file_okay=False, path_type=Path),
    show_default="in --data-dir",
    help="Directory for the Raft log. It must not exist, or must be empty.",
)
@new_member_flags
@key_file_flag
@click.option("--plaintext", is_flag=True, help="Restore an encrypted FILE even if no wrapper encrypts the new data.")
@click.option("--skip-hash-check", is_flag=True, help="Accept a FILE without the SHA-256 checksum at its end.")
@click.option(
    "--bump-revision",
    type=click.IntRange(min=0),
    default=0,
    help="Increase the revision by this amount, for clients that have seen later revisions than FILE has.",
)
@click.option(
    "--mark-compacted",
    is_flag=True,
    help="Mark the history up to the bumped revision as compacted. Required with --bump-revision.",
)
@click.option(
    "--if-needed",
    is_flag=True,
    help="Restore the backup's current folder, unless the directory has a store, or the backup does not exist.",
)
@click.option(
    "--adopt",
    "adopts",
    is_flag=True,
    help="Also do what `trimaran backup adopt` does, because the new directory replaces the original for good.",
)
def restore(
    file: str,
    to: str | None,
    to_rev: int | None,
    to_index: int | None,
    plaintext: bool,
    skip_hash_check: bool,
    bump_revision: int,
    mark_compacted: bool,
    if_needed: bool,
    adopts: bool,
    **flags: Any,
) -> None:
    """Create a data directory from FILE, for a member of a new cluster with the same keys.

    FILE is a trimaran or etcd snapshot. Revisions, leases, users and history are those of the snapshot. Member IDs
    come from the flags, so use the same flags for `trimaran serve`. The cluster ID also depends on the restored state, so
    restore the same on every member. Do not reuse the --initial-cluster-token of the old cluster, unless that cluster no
    longer exists. After a failed restore, `trimaran serve` refuses the directory until a restore succeeds.

    FILE may be - for standard input, or an s3:// URL; one that ends in / means the newest backup there.

    FILE may also be the --backup-url of a continuous backup. Its latest point is restored, unless --to or --to-rev names
    another. The command prints the exact point to pass on the other members.
    """
    point = None
    if sum(each is not None for each in (to, to_rev, to_index)) > 1:
        raise click.UsageError("--to, --to-rev and --to-index cannot be combined")
    if if_needed and (to or to_rev or to_index or bump_revision or flags["order"] != "raft"):
        raise click.UsageError("--if-needed cannot be combined with a point to restore, --bump-revision or --order")
    if bump_revision and not mark_compacted:
        raise click.UsageError(f"--bump-revision {bump_revision} requires --mark-compacted")
    if mark_compacted and not bump_revision:
        raise click.UsageError("--mark-compacted requires a positive --bump-revision, for example 1000000000")
    require_destination(click.get_current_context())
    try:
        # This comes before the target is marked or reserved. --if-needed runs unattended, also for a plain store whose
        # backup has a key, so it asks only if the archive records an encrypted store.
        if flags["encryption_key_file"] and not (plaintext or if_needed):
            from trimaran_tools.plaintext import require_encrypted  # only now: it imports the whole server

            advice = "pass --wrappers encrypted --plugin-option wrapper.encrypted.key_file=FILE, or --plaintext"
            require_encrypted(NodeConfig(wrappers=flags["wrappers"]), Plugins(), file, advice)
        with target_directory(flags, reserves=True) as made:
            warn_of_unused_member_settings(click.get_current_context(), into_log=made is not None)
            config = NodeConfig(
                name=flags["name"],
                data_dir=made or flags["data_dir"] or Path(f"{flags['name']}.trimaran"),
                wal_dir=flags["wal_dir"],
                storage=flags["storage"],
                log_storage=flags["log_storage"],
                wrappers=flags["wrappers"],
                transports=by_scheme(flags["transports"]),
                plugin_options=flags["plugin_options"] or {},
                listen_client_urls=(),
                # No listener is opened, but with several members this setting is required.
                listen_peer_urls=flags["initial_advertise_peer_urls"],
                initial_advertise_peer_urls=flags["initial_advertise_peer_urls"],
                initial_cluster=flags["initial_cluster"],
                initial_cluster_token=flags["initial_cluster_token"],
            )
            if if_needed:
                _restore_if_needed(file, config, flags["encryption_key_file"], plaintext=plaintext)
                return
            check_target(config.data_dir)  # before a long download
            mark_incomplete(config.data_dir)  # stays after a failure, which a script may ignore
            source = _converted("file", file, SnapshotSource(dir_okay=True))
            target = Target(to_rev, None if to is None else int(_converted("to", to, TimeType())), to_index)
            keys = keyring_of(flags["encryption_key_file"])
            if names_archive(source, target):
                restored, point, _ = restore_point(str(source), target, config, keys, bump_revision)
            else:
                with local_file(source) as path:
                    restored = run_restore(
                        path, config, skip_hash_check=skip_hash_check, bump_revision=bump_revision, keys=keys
                    )
            if adopts:
                adopt(config.data_dir)
    except ConfigError as error:
        raise click.UsageError(str(error)) from error
    except (RestoreError, ArchiveError, StorageError, PluginError, SharedLogError, AwayError, OSError) as error:
        raise click.ClickException(str(error)) from error
    if made is not None:
        click.echo(f"restored into {flags['order']}: revision {restored.revision}, {restored.records} records")
        return
    click.echo(
        f"restored {config.data_dir}: revision {restored.revision}, {restored.records} records, "
        f"member {config.name} ({restored.member_id:x}) of cluster {restored.cluster_id:x}"
    )
    if point is not None:
        flag = f"--to-rev {point.revision}" if point.log_index is None else f"--to-index {point.log_index}"
        click.echo(f"restore the other members with: {flag}")
    if not adopts:
        print_adopt_step(config.data_dir)


def _restore_if_needed(url: str, config: NodeConfig, key_file: Path | None, *, plaintext: bool) -> None:
    from trimaran_backup.starting import restore_if_needed  # only now: it imports the whole server and the client

    with keeping_owner(config.data_dir, config.wal_dir):
        found = restore_if_needed(url, config, Plugins(), key_file, plaintext=plaintext)
    click.echo(f"restored {config.data_dir}: revision {found.restored.revision}" if found else "nothing to restore")


def _converted(name: str, text: str, kind: SnapshotSource | TimeType) -> Any:
    """Validate an argument later than click would: a missing mount or a mistyped time is a failed restore too."""
    context = click.get_current_context()
    return kind.convert(text, next(each for each in context.command.params if each.name == name), context)

"""`trimaran migrate`: moves a running etcd cluster into a new data directory, or copies it into a running cluster.

The flags for the source are etcdctl's, those for a destination cluster are make-mirror's.

Writes are stopped by the fence, by a command, or by the user at the terminal; or it waits until there are none.
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
import trio

from trimaran.node import DEFAULT_NAME
from trimaran_cli.ctl.exits import EXIT_BAD_ARGS, Failed, bad_args
from trimaran_cli.ctl.flags import Settings, command, credentials, endpoint_list
from trimaran_cli.ctl.grammar import flag
from trimaran_cli.ctl.session import connected, for_stored_values, run_trio
from trimaran_cli.new_member import new_member_flags
from trimaran_cli.settings import warn_of_unused_member_settings
from trimaran_cli.values import Duration, UserPath
from trimaran_settings.build import by_scheme

if TYPE_CHECKING:
    from trimaran_cli.migration.copy import Copied
    from trimaran_cli.migration.cutover import MigrationProgress
    from trimaran_cli.migration.directory import Migrated

Stop = Callable[[], Awaitable[object]]

#: etcdctl's timeout of five seconds is for short commands; here, waiting longer is better than starting over.
_TIMEOUT_S = 30.0
#: The interval between progress checks.
_POLL_S = 0.1


@command("migrate", context_settings={"show_default": True})
@click.option(
    "--data-dir",
    type=UserPath(file_okay=False, path_type=Path),
    help="Directory to create. It must not exist, or must be empty.",
)
@click.option(
    "--dest-endpoints", default="", help="Endpoints of a running, empty cluster to migrate to, instead of --data-dir."
)
@click.option("--dest-cert", default="", help="PEM file with the client certificate for the destination.")
@click.option("--dest-key", default="", help="PEM file with the private key.")
@click.option("--dest-cacert", default="", help="PEM file with the CA certificates to trust at the destination.")
@click.option("--dest-user", default="", help="User to log in as at the destination: NAME[:PASSWORD].")
@click.option("--dest-password", default="", help="Password, if --dest-user does not contain it.")
@flag(
    "--fence",
    help="Stop the writes by raising the CORRUPT alarm at the source, and leave it active after the migration.",
)
@click.option(
    "--stop-command", default="", help="Shell command that stops the writes; it must return once they have stopped."
)
@click.option("--quiet", type=Duration(), default=None, help="Wait until there have been no writes for this long.")
@click.option("--name", default=DEFAULT_NAME, help="Name of the member.")
@flag("--plaintext", help="Migrate an encrypted source even if no wrapper encrypts the new data.")
@new_member_flags
def migrate(settings: Settings, words: tuple[str, ...], **flags: Any) -> None:
    """Move a running etcd cluster into a new data directory. Writes stop only for the final step.

    Moves all revisions that are not compacted, leases, users, roles and alarms, and then compares the hash of both
    sides. With a running cluster as the destination (--dest-endpoints), only keys and values are copied and compared.
    Without --fence, --stop-command or --quiet, you are prompted to stop the writers when it is time.
    """
    if words:
        bad_args(f"migrate takes no arguments, but got {words[0]!r}")
    MigrateCommand(settings, flags).run()


class MigrateCommand:
    def __init__(self, settings: Settings, flags: dict[str, Any]) -> None:
        from trimaran_cli.migration.cutover import MigrationProgress

        ways = ("fence", "stop_command", "quiet")
        chosen = [way for way in ways if flags[way]]
        if len(chosen) > 1:
            bad_args("--fence, --stop-command and --quiet are mutually exclusive: choose one way to stop the writes")
        if not chosen and not sys.stdin.isatty():
            bad_args("cannot prompt you to stop the writers without a terminal: use --fence, --stop-command or --quiet")
        self._flags = flags
        self._progress = MigrationProgress()
        timeout_s = settings.command_timeout if settings.command_timeout_given else _TIMEOUT_S
        try:
            self._connection = connected(settings, timeout_s=timeout_s)
            if flags["dest_endpoints"]:
                self._destination = connected(_destination(settings, flags), timeout_s=timeout_s)
        except (ValueError, OSError) as error:
            raise Failed(str(error), EXIT_BAD_ARGS) from error

    def run(self) -> None:
        from trimaran.hooks.loader import PluginError
        from trimaran.hooks.order import AwayError, SharedLogError
        from trimaran.hooks.storage import StorageError
        from trimaran.node import ConfigError
        from trimaran_cli.backup import print_adopt_step
        from trimaran_cli.into_log import target_directory
        from trimaran_cli.migration.fence import MigrationFailed
        from trimaran_client.recipes.snapshot import SnapshotIncomplete
        from trimaran_tools.snapshot_file import RestoreError

        try:
            with target_directory(self._flags) as made:
                into = made or self._flags["data_dir"]
                if bool(into) == bool(self._flags["dest_endpoints"]):
                    bad_args(
                        "choose one destination: --data-dir (a new directory), --order postgresql (a new cluster) "
                        "or --dest-endpoints (a running cluster)"
                    )
                if into:
                    warn_of_unused_member_settings(click.get_current_context(), into_log=made is not None)
                work: Callable[[], Awaitable[Migrated | Copied]] = partial(self._move, into) if into else self._copy
                moved = run_trio(work)
        except ConfigError as error:
            raise Failed(str(error), EXIT_BAD_ARGS) from error
        except (
            MigrationFailed,
            RestoreError,
            SnapshotIncomplete,
            StorageError,
            PluginError,
            SharedLogError,
            AwayError,
            OSError,
        ) as error:
            raise Failed(f"nothing was moved: {error}") from error
        self._report(moved, self._flags["order"] if made else into)
        if into and not made:
            print_adopt_step(into)

    async def _move(self, data_dir: Path) -> Migrated:
        from trimaran_cli.migration.directory import migrate

        flags = self._flags
        settings = {
            name: flags[name]
            for name in (
                *("name", "storage", "log_storage", "plugin_options"),
                *("initial_advertise_peer_urls", "initial_cluster", "initial_cluster_token"),
            )
        }
        settings |= {"wrappers": flags["wrappers"], "transports": by_scheme(flags["transports"])}
        async with self._connection as source, trio.open_nursery() as nursery:
            nursery.start_soon(_report_stages, self._progress)
            moved = await migrate(
                source,
                stop_writes=self._stop(),
                progress=self._progress,
                plaintext=flags["plaintext"],
                data_dir=data_dir,
                **settings,
            )
            nursery.cancel_scope.cancel()
        return moved

    async def _copy(self) -> Copied:
        from trimaran_cli.migration.copy import migrate_into

        async with self._connection as source, self._destination as destination, trio.open_nursery() as nursery:
            nursery.start_soon(_report_stages, self._progress)
            copied = await migrate_into(
                source,
                destination,
                stop_writes=self._stop(),
                progress=self._progress,
                plaintext=self._flags["plaintext"],
            )
            nursery.cancel_scope.cancel()
        return copied

    def _stop(self) -> Stop | None:
        if self._flags["fence"]:
            return None
        if self._flags["stop_command"]:
            return partial(_run, self._flags["stop_command"])
        if self._flags["quiet"]:
            return partial(_wait_quiet, self._progress, self._flags["quiet"])
        return _ask

    def _report(self, moved: Migrated | Copied, into: object) -> None:
        for line in _summary(moved, into):
            click.echo(line)
        click.echo(f"writes stopped for {moved.writes_stopped_s:.2f} s")
        if self._flags["fence"]:
            click.echo("the source now rejects writes; to allow them again: etcdctl alarm disarm", err=True)


def _summary(moved: Migrated | Copied, into: object) -> Iterator[str]:
    from trimaran_cli.migration.directory import Migrated

    if isinstance(moved, Migrated):
        yield (
            f"moved to {into}: revision {moved.revision}, {moved.keys} keys, {moved.leases} leases; "
            f"{moved.followed_revisions} revisions after the snapshot"
        )
        yield f"hash {moved.hash:x} (compacted at {moved.compact_revision}), identical on both sides"
        return
    yield f"copied: {moved.keys} keys at revision {moved.revision} of the source, verified"
    if moved.leased_keys:
        yield f"{moved.leased_keys} keys had a lease at the source and have none now: they stay until they are deleted"


def _destination(settings: Settings, flags: dict[str, Any]) -> Settings:
    user, password = credentials(flags["dest_user"], flags["dest_password"], "Destination Password")
    return replace(
        for_stored_values(settings).at(*endpoint_list(flags["dest_endpoints"])),
        user=user,
        password=password,
        auth_jwt_token="",
        cert=flags["dest_cert"],
        key=flags["dest_key"],
        cacert=flags["dest_cacert"],
    )


async def _run(shell_command: str) -> None:
    """Run the --stop-command. Raises Failed if it fails."""
    # Run by a shell, as its help says. This adds no risk: the user could run the same command directly.
    done = await trio.run_process(shell_command, shell=True, check=False, stdin=subprocess.DEVNULL)  # noqa: S604
    if done.returncode:
        raise Failed(f"nothing was moved: --stop-command {shell_command!r} exited with code {done.returncode}")


async def _wait_quiet(progress: MigrationProgress, quiet_s: float) -> None:
    last, since = progress.revision, trio.current_time()
    while trio.current_time() - since < quiet_s:
        await trio.sleep(min(_POLL_S, quiet_s))
        if progress.revision != last:
            last, since = progress.revision, trio.current_time()


async def _ask() -> None:
    click.echo("Everything is copied except new writes. Stop the writers, then press Enter.", err=True)
    line = await trio.to_thread.run_sync(sys.stdin.readline, abandon_on_cancel=True)
    if not line:
        raise Failed("nothing was moved: the terminal was closed before you confirmed that writes have stopped")


async def _report_stages(progress: MigrationProgress) -> None:
    """Print a line for each stage."""
    stage = ""
    while True:
        if progress.stage != stage:
            stage = progress.stage
            click.echo(f"{stage}: {_position(progress)}", err=True)
        await trio.sleep(_POLL_S)


def _position(progress: MigrationProgress) -> str:
    if progress.stage in ("snapshot", "restore"):
        return f"{progress.snapshot.bytes_done} bytes"
    return f"revision {progress.revision} of {progress.source_revision}"

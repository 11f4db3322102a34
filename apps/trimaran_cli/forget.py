"""`trimaran forget`: removes protections that a store's processes omit on purpose from its record."""

from __future__ import annotations

from pathlib import Path

import click

from trimaran.disk.datadir import LOCK, is_used
from trimaran.failures import StartupError
from trimaran.file_status import exists
from trimaran_backup.tenure import read_tenure, write_tenure
from trimaran_cli.offline import OfflineCommand
from trimaran_cli.values import UserPath
from trimaran_client.process.file_locks import is_locked
from trimaran_host.shared.run_directory import RunDirectory
from trimaran_settings import record
from trimaran_settings.protections import BACKUP, UNKNOWN_CHECKS, with_backup_key


@click.command(cls=OfflineCommand)
@click.argument("data_dir", type=UserPath(exists=True, file_okay=False, path_type=Path))
@click.argument("names", metavar="PROTECTION...", nargs=-1, required=True)
def forget(data_dir: Path, names: tuple[str, ...]) -> None:
    """Remove protections from the record of the embedded or shared store in DATA_DIR.

    A store remembers its backup, checks, audit log and access control, and does not start without them.
    Its refusal has the name to give here, such as audit_log or admission=limits. The next start that has the protection
    records it again. The name of a quota or retention resets that to its default.
    A running host keeps the protection until the processes that pass it have left.
    """
    run = RunDirectory(data_dir)
    try:
        if not (is_used(data_dir) or exists(run.path)):
            raise click.ClickException(f"{data_dir} is not a store's data directory")
        facts = run.observe()
        running = facts.terms.protections() if facts.terms and facts.clients else []
        known = list(dict.fromkeys([*record.read_forgettable(data_dir), *running]))
        if unknown := [name for name in names if name not in known]:
            others = [name for name in known if name != UNKNOWN_CHECKS]
            listed = f"it has {', '.join(others)}" if others else "it has none"
            raise click.ClickException(f"{data_dir} has no protection {unknown[0]}; {listed}")
        names = tuple(name for name in with_backup_key(names) if name in known)
        # A running store owns its tenure, and a server's is the only record of its backup.
        drops_url = BACKUP in names and BACKUP in record.read_required(data_dir) and not is_locked(data_dir / LOCK)
        record.forget(data_dir, names)
        if drops_url and (tenure := read_tenure(data_dir)):
            write_tenure(data_dir, tenure._replace(url=""))
        if facts.terms:
            run.waive(facts.terms, [name for name in names if name in running])
    except (OSError, StartupError) as error:
        raise click.ClickException(str(error)) from error
    click.echo(f"Removed from the record of {data_dir}: {', '.join(names)}")
    if facts.is_in_use and not set(names).isdisjoint(running):
        click.echo("Running processes still pass it. The host keeps it until they have left.")

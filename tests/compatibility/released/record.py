"""`python -m tests.compatibility.released.record COMMIT [SAMPLE...]`: record a release's surface, and samples of its data.

Both come from the release's own code, which is taken from the repository's history. What is recorded already stays as it is,
so repeating the command only adds new kinds of samples.
"""

import json
import os
import subprocess
import sys
import sysconfig
import tempfile
from pathlib import Path

import click

import trimaran
from tests.build import REPOSITORY
from tests.compatibility.released import (
    closed_database,
    closed_store,
    django_project,
    indexed_store,
    killed_cluster,
    killed_worker,
    limited_store,
    ordered_store,
    owned_store,
    restored_store,
    samples,
    shared_store,
)
from tests.compatibility.released.recorded import releases_with
from tests.compatibility.released.released_build import RELEASES, package_path, released_build
from tests.plugins.order.server import one_postgres
from tests.plugins.tasks.backup.live import archived
from tests.servers import running

HERE = Path(__file__).parent
#: With -S, Python ignores the .pth file of an editable install, and so has none of this checkout's packages.
PYTHON = [sys.executable, "-S"]
#: Of a run directory, only `terms` is kept, because later processes read it.
NOT_DATA = ("server.log", "member.toml", "trimaran.run/[!t]*")
#: The samples that the release writes by running one of our modules.
WRITERS = {
    module.SAMPLE: module
    for module in (
        shared_store,
        closed_store,
        owned_store,
        ordered_store,
        indexed_store,
        limited_store,
        killed_worker,
        restored_store,
        django_project,
    )
}
ALL_SAMPLES = [*samples.SAMPLES, killed_cluster.SAMPLE, closed_database.SAMPLE, *WRITERS]


@click.command()
@click.argument("commit", type=click.Choice(list(RELEASES)))
@click.argument("wanted", nargs=-1, type=click.Choice(ALL_SAMPLES))
def main(commit, wanted):
    with tempfile.TemporaryDirectory() as name:
        checkout, folder = released_build(Path(name, "release"), commit), Path(name, "samples")
        surface, archive = HERE / f"{commit}.txt", HERE / f"{commit}.tar.gz"
        if not wanted and not surface.exists():
            surface.write_text(_run(checkout, "tests.compatibility.released.surface", checkout), encoding="utf-8")
        folder.mkdir()
        if archive.exists():
            subprocess.run(["tar", "-xzf", archive, "-C", folder], check=True)
        for sample in wanted or [each for each in ALL_SAMPLES if commit in releases_with(each)]:
            if not (folder / sample).exists():
                _record(checkout, folder / sample, sample)
        options = ["--owner=0", "--group=0", "--numeric-owner", *(f"--exclude={each}" for each in NOT_DATA)]
        subprocess.run(["tar", "-czf", archive, *options, "-C", folder, "."], check=True)


def _record(checkout, folder, sample):
    if sample in WRITERS:
        _run(checkout, WRITERS[sample].__name__, folder)
    elif sample == killed_cluster.SAMPLE:
        _record_cluster(checkout, folder)
    elif sample == closed_database.SAMPLE:
        with one_postgres() as postgres:
            _run(checkout, closed_database.__name__, folder, postgres.dsn())
            samples.save_database(postgres, folder)
    elif sample == "postgresql":
        with one_postgres() as postgres:
            _record_member(checkout, folder, sample, *samples.database_flags(postgres))
            samples.save_database(postgres, folder)
    else:
        _record_member(checkout, folder, sample)


def _record_cluster(checkout, folder):
    first, _, last = members = killed_cluster.members(folder)
    for member in members:
        _use_release(member, checkout)
    with killed_cluster.running(members):
        with trimaran.connect_blocking(first.url) as client:
            samples.enable_auth(client)
        with samples.connect(first) as client:
            samples.write_first_part(client)
            status = client.maintenance.status()
        with samples.connect(last) as client:
            if client.maintenance.status().member_id == status.leader:  # or the next write would meet an election
                client.maintenance.move_leader(status.member_id)
        last.kill()
        with samples.connect(first) as client:
            samples.write_second_part(client)
            expected = {"identity": samples.identity(client), "last": samples.contents(client)}
            client.put(killed_cluster.SHORT_LIVED, b"", lease=client.lease_grant(3).id)
    (folder / "expected.json").write_text(json.dumps(expected))


def _record_member(checkout, folder, sample, *settings):
    folder.mkdir(parents=True)
    archive = folder / "archive"
    is_backed_up = sample in samples.BACKED_UP
    if sample == "encrypted":
        _run(checkout, "trimaran", "encryption", "add-key", folder / "data.key")
    server = samples.member(
        folder, sample, *settings, *["--backup-url", str(archive), "--backup-interval", "1s"] * is_backed_up
    )
    _use_release(server, checkout)
    with running(server):
        if is_backed_up:
            archived(archive)  # so that the writes are in files of changes, not in the first snapshot
        with trimaran.connect_blocking(server.url) as client:
            samples.enable_auth(client)
        with samples.connect(server) as client:
            samples.write_first_part(client)
            expected = {"identity": samples.identity(client), "first": samples.contents(client)}
            samples.write_second_part(client)
            if sample == "queue":
                _run(checkout, "tests.compatibility.released.jobs", server.url, samples.PASSWORDS["root"])
            expected["last"] = samples.contents(client)
        if is_backed_up:
            archived(archive)
            flags = ["--endpoints", server.url, "--user", f"root:{samples.PASSWORDS['root']}"]
            flags += ["--encryption-key-file", folder / "data.key"] * (sample == "encrypted")
            _run(checkout, "trimaran", "snapshot", "save", folder / "snapshot.db", *flags)
            server.kill()  # leaves SQLite's journal, and a log that was not closed
    if sample == "wal-dir":  # so that the folder can move
        (link := folder / "data/log-dir").unlink()
        link.symlink_to("../wal")
    (folder / "expected.json").write_text(json.dumps(expected))


def _use_release(server, checkout):
    server.command[:1] = PYTHON
    server.environment = _environment(checkout)


def _run(checkout, module, *arguments):
    environment = os.environ | _environment(checkout)
    return subprocess.check_output([*PYTHON, "-m", module, *arguments], cwd=REPOSITORY, env=environment, text=True)


def _environment(checkout):
    libraries = dict.fromkeys(sysconfig.get_path(name) for name in ("purelib", "platlib"))
    return {"PYTHONPATH": os.pathsep.join([package_path(checkout), *libraries])}


if __name__ == "__main__":
    main()

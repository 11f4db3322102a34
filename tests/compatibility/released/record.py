"""`python -m tests.compatibility.released.record COMMIT`: record a release's surface, and samples of its data.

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
from tests.compatibility.released import ordered_store, owned_store, samples, shared_store
from tests.compatibility.released.released_build import (
    WITHOUT_ORDERED_SAMPLE,
    WITHOUT_OWNED_SAMPLE,
    WITHOUT_SHARED_SAMPLE,
    package_path,
    released_build,
)
from tests.plugins.order.server import one_postgres
from tests.plugins.tasks.backup.live import archived
from tests.servers import running

HERE = Path(__file__).parent
#: With -S, Python ignores the .pth file of an editable install, and so has none of this checkout's packages.
PYTHON = [sys.executable, "-S"]
NOT_DATA = ("server.log", "member.toml", "trimaran.run")
#: The modules that write further samples, each with the releases that are too old for it.
WRITERS = {
    shared_store: WITHOUT_SHARED_SAMPLE,
    owned_store: WITHOUT_OWNED_SAMPLE,
    ordered_store: WITHOUT_ORDERED_SAMPLE,
}


@click.command()
@click.argument("commit")
@click.option("--data/--no-data", default=True, help="Also record data. The samples need the features of 0.3.0.")
def main(commit, data):
    with tempfile.TemporaryDirectory() as name:
        checkout, folder = released_build(Path(name, "release"), commit), Path(name, "samples")
        surface, archive = HERE / f"{commit}.txt", HERE / f"{commit}.tar.gz"
        if not surface.exists():
            surface.write_text(_run(checkout, "tests.compatibility.released.surface", checkout), encoding="utf-8")
        if data:
            folder.mkdir()
            if archive.exists():
                subprocess.run(["tar", "-xzf", archive, "-C", folder], check=True)
            for sample in sorted(samples.SAMPLES.keys() - os.listdir(folder)):
                (_record_database if sample == "postgresql" else _record_sample)(checkout, folder / sample, sample)
            for module, earlier in WRITERS.items():
                if commit not in earlier and not (folder / module.SAMPLE).exists():
                    _run(checkout, module.__name__, folder / module.SAMPLE)
            options = ["--owner=0", "--group=0", "--numeric-owner", *(f"--exclude={each}" for each in NOT_DATA)]
            subprocess.run(["tar", "-czf", archive, *options, "-C", folder, "."], check=True)


def _record_database(checkout, folder, sample):
    with one_postgres() as postgres:
        _record_sample(checkout, folder, sample, *samples.database_flags(postgres))
        samples.save_database(postgres, folder)


def _record_sample(checkout, folder, sample, *settings):
    folder.mkdir(parents=True)
    is_backed_up, archive = sample in samples.BACKED_UP, folder / "archive"
    if sample == "encrypted":
        _run(checkout, "trimaran", "encryption", "add-key", folder / "data.key")
    server = samples.member(
        folder, sample, *settings, *["--backup-url", str(archive), "--backup-interval", "1s"] * is_backed_up
    )
    server.command[:1], server.environment = PYTHON, _environment(checkout)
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


def _run(checkout, module, *arguments):
    environment = os.environ | _environment(checkout)
    return subprocess.check_output([*PYTHON, "-m", module, *arguments], cwd=REPOSITORY, env=environment, text=True)


def _environment(checkout):
    libraries = dict.fromkeys(sysconfig.get_path(name) for name in ("purelib", "platlib"))
    return {"PYTHONPATH": os.pathsep.join([package_path(checkout), *libraries])}


if __name__ == "__main__":
    main()

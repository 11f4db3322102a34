"""`python -m tests.compatibility.released.record COMMIT`: record a release's surface, and samples of its data.

Both come from the release's own code, which is taken from the repository's history.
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
from tests.compatibility.released import samples
from tests.compatibility.released.released_build import package_path, released_build
from tests.plugins.tasks.backup.live import archived
from tests.servers import running

HERE = Path(__file__).parent
#: With -S, Python ignores the .pth file of an editable install, and so has none of this checkout's packages.
PYTHON = [sys.executable, "-S"]


@click.command()
@click.argument("commit")
@click.option("--data/--no-data", default=True, help="Also record data. The samples need the features of 0.3.0.")
def main(commit, data):
    with tempfile.TemporaryDirectory() as name:
        checkout, folder = released_build(Path(name, "release"), commit), Path(name, "samples")
        surface = _run(checkout, "tests.compatibility.released.surface", checkout)
        (HERE / f"{commit}.txt").write_text(surface, encoding="utf-8")
        if data:
            for sample in samples.SAMPLES:
                _record_sample(checkout, folder / sample, sample)
            options = ["--owner=0", "--group=0", "--numeric-owner", "--exclude=server.log", "--exclude=member.toml"]
            subprocess.run(["tar", "-czf", HERE / f"{commit}.tar.gz", *options, "-C", folder, "."], check=True)


def _record_sample(checkout, folder, sample):
    folder.mkdir(parents=True)
    is_backed_up, archive = sample in samples.BACKED_UP, folder / "archive"
    if sample == "encrypted":
        _run(checkout, "trimaran", "encryption", "add-key", folder / "data.key")
    server = samples.member(folder, sample, *["--backup-url", str(archive), "--backup-interval", "1s"] * is_backed_up)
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
            expected["last"] = samples.contents(client)
        if is_backed_up:
            archived(archive)
            flags = ["--endpoints", server.url, "--user", f"root:{samples.PASSWORDS['root']}"]
            flags += ["--encryption-key-file", folder / "data.key"] * (sample == "encrypted")
            _run(checkout, "trimaran", "snapshot", "save", folder / "snapshot.db", *flags)
            server.kill()  # leaves SQLite's journal, and a log that was not closed
    (folder / "expected.json").write_text(json.dumps(expected))


def _run(checkout, module, *arguments):
    environment = os.environ | _environment(checkout)
    return subprocess.check_output([*PYTHON, "-m", module, *arguments], cwd=REPOSITORY, env=environment, text=True)


def _environment(checkout):
    libraries = dict.fromkeys(sysconfig.get_path(name) for name in ("purelib", "platlib"))
    return {"PYTHONPATH": os.pathsep.join([package_path(checkout), *libraries])}


if __name__ == "__main__":
    main()

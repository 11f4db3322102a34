"""How long a rolling deployment with `backup_restore` takes if the archive has a week of files, on SeaweedFS.

    python -m tests.benchmark.takeover [--files N]

The owner writes steadily until the new store has opened, so that one has to load newer data before it can write. Both run
with the default timeouts. The week's older files are empty, because a restore of the latest point reads only their names.
"""

import http.client
import os
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

import click

import trimaran
from tests.apps.cli.s3_server import BUCKET, environment, seaweedfs
from tests.plugins.tasks.backup.live import archived
from trimaran_backup.destination import listing
from trimaran_backup.names import ArchiveFile, FileKind
from trimaran_support.journal import Point

#: A busy store uploads a file every 7.5 s, and a snapshot at every second review.
WEEK_FILES, FILE_S, FILES_PER_SNAPSHOT = 80_640, 7.5, 160
SETTINGS = {"backup_url": f"s3://{BUCKET}/app/", "backup_restore": True}
THREADS = 8


def older_files(count, first):
    """A file for each of the first log entries. `first` is the folder's real snapshot, which is after all of them."""
    for index in range(1, count + 1):
        second = first.end.second - int((count + 1 - index) * FILE_S)
        end = Point(index, 1, second, index, 0)
        yield ArchiveFile(FileKind.CHANGES, index, end, first.folder_id)
        if index % FILES_PER_SNAPSHOT == 0:
            yield ArchiveFile(FileKind.SNAPSHOT, index, end, first.folder_id)


def add_empty_objects(server, folder, names):
    """Use the filer, which needs no signatures, and is several times as fast as boto3."""
    port = next(int(each.partition("=")[2]) for each in server.command if each.startswith("-filer.port="))

    def add(part):
        with closing(http.client.HTTPConnection("127.0.0.1", port)) as connection:
            for name in part:
                connection.request("PUT", f"/buckets/{folder.removeprefix('s3://')}{name}", b"")
                response = connection.getresponse()
                assert response.status == 201, response.read()
                response.read()

    with ThreadPoolExecutor(THREADS) as pool:
        list(pool.map(add, [names[start::THREADS] for start in range(THREADS)]))


def age(server, data_dir, count):
    """Make a store whose log is longer than `count`, and whose folder has that many files."""
    with trimaran.open_node_blocking(data_dir=data_dir) as store, ThreadPoolExecutor(64) as pool:
        list(pool.map(lambda number: store.put(f"key/{number % 100}", b"value"), range(count)))
        store.compact(store.get_prefix("").revision)
    with trimaran.open_node_blocking(data_dir=data_dir, **SETTINGS):
        catalog = archived(SETTINGS["backup_url"])
    add_empty_objects(server, str(catalog.folder), list(map(str, older_files(count, catalog.snapshots[0]))))
    return catalog.folder


def timed(what, call):
    began = time.monotonic()
    result = call()
    click.echo(f"{what}: {time.monotonic() - began:.1f} s")
    return result


def deploy(folder):
    with trimaran.open_store_blocking(folder / "old", **SETTINGS) as old:
        old.put("order", b"1")
        with timed("the new store opens", lambda: trimaran.open_store_blocking(folder / "new", **SETTINGS)) as new:
            old.put("order", b"2")
            timed("the owner closes", old.close)
            assert timed("the first write", lambda: new.increment("order")) == 3


@click.command()
@click.option("--files", "count", type=click.IntRange(1), default=WEEK_FILES, show_default=True)
def main(count):
    """Print the duration of each step. A step that times out raises."""
    with TemporaryDirectory() as name:
        server = seaweedfs(folder := Path(name))
        for variable in [each for each in os.environ if each.startswith("AWS_")]:
            del os.environ[variable]
        os.environ.update(environment(server.url))
        server.start()
        try:
            archive = age(server, folder / "old", count)
            click.echo(f"{len(timed('one listing', lambda: listing(archive))):,} files")
            deploy(folder)
        finally:
            server.kill()


if __name__ == "__main__":
    main()

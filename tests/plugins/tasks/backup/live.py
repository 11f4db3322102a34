"""Members that archive, in this process, and the commands that read their archives."""

import re
import time
from contextlib import contextmanager
from unittest.mock import patch
from urllib.request import urlopen

from click.testing import CliRunner

from tests.system.cluster.harness import wait_for
from trimaran.client import open_node_blocking
from trimaran_backup.catalog import catalogs
from trimaran_backup.errors import ArchiveError
from trimaran_backup.names import FileKind
from trimaran_backup.urls import open_destination
from trimaran_cli import main


def archiving(data_dir, url, **settings):
    defaults = {"backup_url": str(url), "backup_interval": "0.2s", "listen_client_urls": "http://127.0.0.1:0"}
    return open_node_blocking(data_dir=data_dir, **defaults | settings)


def metrics(node):
    with urlopen(f"{node.client_urls[0]}/metrics") as response:
        found = re.findall(r"^trimaran_backup_(\w+) (\S+)$", response.read().decode(), re.MULTILINE)
    return {name: float(value) for name, value in found}


def newest_catalog(url, destination=None):
    try:
        return catalogs(destination or open_destination(str(url)))[-1]
    except ArchiveError:
        return None


def snapshots(catalog):
    return [file for file in catalog.files if file.kind is FileKind.SNAPSHOT]


def archived(url, within_s=90):
    """Wait until everything up to now can be restored. Returns the catalog."""
    second = int(time.time()) + 1
    # Creating an S3 client for each check would keep the interpreter's lock from a member in this process.
    destination = open_destination(str(url))

    def complete():
        catalog = newest_catalog(url, destination)
        return catalog if catalog and catalog.is_complete and catalog.tip.second >= second else None

    return wait_for("a complete archive", complete, within_s)


def cli(*arguments, exit_code=0):
    result = CliRunner().invoke(main, [str(each) for each in arguments], catch_exceptions=False)
    assert result.exit_code == exit_code, result.output
    return result


def observed(client):
    """What a restore must reproduce, as a client sees it."""
    page, hashed = client.get_prefix(""), client.maintenance.hash_kv()
    granted = {lease: client.lease_time_to_live(lease).granted_ttl_s for lease in client.leases()}
    users = {name: client.auth.user_get(name) for name in client.auth.user_list()}
    return page.revision, list(page.kvs), hashed.hash, granted, users, client.auth.role_list()


def restored(url, data_dir, *flags, **settings):
    cli("snapshot", "restore", url, "--data-dir", data_dir, *flags)
    with open_node_blocking(data_dir=data_dir, **settings) as node:
        return observed(node)


def logged(caplog, event):
    return [record.getMessage() for record in caplog.records if f": {event} " in record.getMessage()]


def contents(folder):
    """Everything below the folder, to show that nothing has changed."""
    return {path: path.is_file() and path.read_bytes() for path in folder.rglob("*")}


def remove_claims(url):
    """Leave the archive as release 0.6 would have written it."""
    for note in [path for kind in ("claim", "closed", "aside") for path in url.glob(f"{kind}-*")]:
        note.unlink(missing_ok=True)


def overlooking_the_backup():
    """A store that opens in this block is created beside a backup, as in release 0.8, or before the first snapshot."""
    return patch("trimaran_backup.starting.has_snapshot", return_value=False)


def slow_first_listing():
    """A store that opens in this block gets no listing in time, so it starts without comparing itself with its archive."""
    return patch("trimaran_backup.starting._LISTING_S", 0.0)


@contextmanager
def older_store(data_dir, url, **settings):
    """A store that restores itself like one of release 0.6: it never waits for an owner, and leaves no claim."""
    remove_claims(url)
    cli("snapshot", "restore", url, "--data-dir", data_dir, "--if-needed")
    with open_node_blocking(data_dir=data_dir, backup_url=str(url), **settings) as node:
        yield node
    remove_claims(url)

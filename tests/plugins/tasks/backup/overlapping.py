"""Stores in this process that share one archive, in the test's working directory."""

import threading
from contextlib import contextmanager

from tests.plugins.tasks.backup.live import overlooking_the_backup
from trimaran import open_node_blocking
from trimaran_backup import keeper

AUTO = {"backup_url": "backup", "backup_restore": True}
LISTENING = {"listen_client_urls": "http://127.0.0.1:0"}


def node(name, **settings):
    return open_node_blocking(data_dir=name, **AUTO | settings)


def run(name, **settings):
    with node(name, **settings) as store:
        return store.increment("runs")


def run_unrelated(name):
    """Run a store that begins empty, although the archive has a backup."""
    with overlooking_the_backup():
        return run(name, backup_restore=False)


@contextmanager
def cut_off(monkeypatch):
    """The store that opens in the block neither beats nor looks at the archive, until the yielded event is set."""

    def gated(function):
        async def wait_first(run):
            await run.in_thread(connected.wait)
            await function(run)

        return wait_first

    connected = threading.Event()
    with monkeypatch.context() as patched:
        patched.setattr(keeper, "watch", gated(keeper.watch))
        patched.setattr(keeper, "beat", gated(keeper.beat))
        yield connected

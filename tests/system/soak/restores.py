"""Restores random points from the archive that a round has written, and compares them with the live cluster's hashes."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from typing import NamedTuple

import grpc

from tests.plugins.tasks.backup.live import archived, cli
from trimaran.mvcc.batch import WriteBatch
from trimaran.mvcc.compaction import Compaction
from trimaran.mvcc.hash import hash_kv
from trimaran.mvcc.store import Store
from trimaran_sqlite import SqliteState

POINTS = 5


class Sample(NamedTuple):
    revision: int
    compact_revision: int
    hash: int


@contextmanager
def sampled_hashes(load, chance):
    """Yields a list that gets the hash of a member's current revision about once a second."""
    samples, done = [], threading.Event()

    def sample():
        while not done.wait(chance.uniform(0.5, 1.5)):
            # The member may be down, or may have been replaced.
            with suppress(grpc.RpcError, KeyError), load.cluster.connect(chance.choice(load.targets)) as client:
                revision = client.range(b"none").header.revision
                compact_revision, hashed = client.hash_kv(revision)
                if compact_revision < revision:  # the hash of a compaction's own revision follows other rules
                    samples.append(Sample(revision, compact_revision, hashed))

    with ThreadPoolExecutor(1) as pool:
        sampling = pool.submit(sample)
        try:
            yield samples
        finally:
            done.set()
        sampling.result()


def check_restores(cluster, samples, chance):
    """Returns a line for the report."""
    url = cluster.directory / "archive"
    catalog = archived(url)
    assert len(list(url.glob("0*"))) == 1, "one cluster has one history"
    covered = [
        sample
        for sample in samples
        if any(each.start.revision <= sample.revision <= each.end.revision for each in catalog.ranges)
    ]
    assert len(covered) > len(samples) / 2, f"{len(covered)} of {len(samples)} points are in {catalog.ranges}"
    client = cluster.client(cluster.names[0])
    last = client.range(b"none").header.revision
    compact_revision, hashed = client.hash_kv(last)
    while compact_revision < last and not _restores(
        cluster, Sample(last, compact_revision, hashed), f"latest-{compact_revision}"
    ):
        before, last = compact_revision, client.range(b"none").header.revision
        compact_revision, hashed = client.hash_kv(last)
        assert compact_revision > before, "the archive has a compaction that the cluster lacks"
    matched = 0
    for number, sample in enumerate(chance.sample(covered, len(covered))):
        matched += _restores(cluster, sample, f"point-{number}", "--to-rev", sample.revision)
        if matched == POINTS:
            return f"{POINTS} of {len(covered)} restorable points match; gaps: {len(catalog.ranges) - 1}"
    raise AssertionError(f"only {matched} of {len(covered)} points could be compared")


def _restores(cluster, sample, name, *flags):
    """False if a compaction came between the sample and the next revision, so that the hashes cannot be compared."""
    data_dir = cluster.directory / f"restored-{name}"
    if cluster.combination.features.encrypted:
        flags += ("--encryption-key-file", cluster.directory / "backup.key", "--plaintext")
    cli("snapshot", "restore", cluster.directory / "archive", "--data-dir", data_dir, *flags)
    with closing(SqliteState(data_dir / "state.db")) as state:
        store = Store(state, WriteBatch())
        store.load()
        assert store.revision == sample.revision
        if store.compact_revision > sample.compact_revision:
            return False
        if store.compact_revision < sample.compact_revision:  # it came after the next revision
            Compaction(store, sample.compact_revision, hashed=False)
        assert hash_kv(store).hash == sample.hash, sample
    return True

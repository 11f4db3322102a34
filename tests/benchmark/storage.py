"""`python -m tests.benchmark.storage`: the built-in storage backends in one run on one disk, as ratios to SQLite.

The backends run each workload in turn, several times, and the median is shown, so that other work on the machine
affects all of them. `--records` and `--rounds` make the run longer; `--folder` chooses the disk.
"""

from __future__ import annotations

import argparse
import shutil
import statistics
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from pathlib import Path

import click

from tests.servers import REPOSITORY
from trimaran.api.wire import encode_kv
from trimaran.hooks.loader import Plugins
from trimaran.hooks.storage import LogStore, StateStore, StorageOptions
from trimaran.mvcc.batch import WriteBatch
from trimaran.mvcc.revision import Revision
from trimaran.raft import Entry, EntryKind, HardState
from trimaran_testing.storage import batch_of

REFERENCE = "sqlite"
LOGS = ("sqlite", "lmdb", "segments")
STATES = ("sqlite", "lmdb")
VALUE = bytes(256)
#: Number of records in a batch, as the node collects them under load.
BATCH = 1000
APPENDS = 300
#: Seconds for one workload, by backend.
Round = dict[str, float]


def open_log(name: str, folder: Path) -> LogStore:
    opener = Plugins().storage(name).open_log
    assert opener is not None
    return opener(StorageOptions(folder))


def open_state(name: str, folder: Path) -> StateStore:
    opener = Plugins().storage(name).open_state
    assert opener is not None
    return opener(StorageOptions(folder))


def revisions(first: int, count: int) -> list[Revision]:
    made = []
    for main in range(first, first + count):
        key = b"registry/pods/%06d" % (main % 50_000)
        made.append(Revision(main, 0, key, main, 1, 0, False, encode_kv(key, main, main, 1, VALUE, 0)))
    return made


def timed(work: Callable[[], object]) -> float:
    began = time.perf_counter()
    work()
    return time.perf_counter() - began


def appends(batch: int, name: str, folder: Path) -> float:
    """Seconds for one durable append of `batch` entries, with the hard state."""
    log = open_log(name, folder)
    log.load()

    def entries(first: int) -> list[Entry]:
        return [Entry(1, index, EntryKind.NORMAL, VALUE) for index in range(first, first + batch)]

    def write() -> None:
        for number in range(1, count + 1):
            log.append(entries(1 + batch * number), HardState(1, 1, number))

    log.append(entries(1), HardState(1, 1, 0))  # creates the file
    count = APPENDS if batch == 1 else APPENDS // 10
    whole = timed(write)
    log.close()
    return whole / count


def log_works() -> Iterator[tuple[str, Callable[[str, Path], float]]]:
    for batch in (1, 10, 100):
        yield f"append of {batch}", partial(appends, batch)


def state_rounds(folder: Path, records: int, rounds: int) -> dict[str, list[Round]]:
    """Filling a store, and the work on a full store."""
    found: dict[str, list[Round]] = {}

    def note(work: str, number: int, name: str, seconds: float) -> None:
        at = found.setdefault(work, [{} for _ in range(rounds)])
        at[number][name] = seconds

    for number in range(rounds):
        for name in STATES:
            place = folder / f"state-{name}-{number}"
            place.mkdir()
            for work, seconds in of_state(name, place, records):
                note(work, number, name, seconds)
            shutil.rmtree(place)
    return found


def of_state(name: str, folder: Path, records: int) -> Iterator[tuple[str, float]]:
    state = open_state(name, folder)
    batches = [
        batch_of(revisions(2 + at, BATCH), {"meta": {b"applied": b"%d" % at}}) for at in range(0, records, BATCH)
    ]
    yield f"batch of {BATCH}", timed(lambda: commit_all(state, batches)) / len(batches)
    state.sync()
    small = [batch_of(revisions(2 + records + at, 1), {"meta": {b"applied": b"%d" % at}}) for at in range(200)]
    yield "batch of 1", timed(lambda: commit_all(state, small)) / len(small)
    places = range(2, records, max(1, records // 2000))
    yield "one record", timed(lambda: [state.revision(main, 0) for main in places]) / len(places)
    yield "all records", timed(lambda: pages(state)) / (records + 200)
    snapshot = state.snapshot()
    yield "snapshot, a record", timed(lambda: [None for _ in snapshot.revisions()]) / (records + 200)
    snapshot.close()
    state.sync()
    yield "bytes a record", state.size().total / (records + 200)
    dropped = [batch_of(dropped=[(main, 0) for main in range(at, at + BATCH)]) for at in range(2, records // 2, BATCH)]
    yield (
        "compaction, a record",
        timed(lambda: commit_all(state, dropped)) / max(1, len(dropped) * BATCH),
    )
    state.close()
    yield "open and load, a record", timed(lambda: reopened(name, folder)) / (records - records // 2)
    state = open_state(name, folder)
    state.sync()
    yield "defragment", timed(state.defragment)
    state.close()


def commit_all(state: StateStore, batches: Iterable[WriteBatch]) -> None:
    for batch in batches:
        state.commit(batch)


def pages(state: StateStore) -> int:
    seen, start = 0, (0, 0)
    while page := state.revisions(start, BATCH):
        seen += len(page)
        start = (page[-1].main, page[-1].sub + 1)
    return seen


def reopened(name: str, folder: Path) -> None:
    state = open_state(name, folder)
    pages(state)
    state.close()


def shown(work: str, rounds: list[Round], names: tuple[str, ...]) -> str:
    """The ratios of each round, and their median: how many times as fast as the reference, or as small."""
    cells = []
    for name in names:
        median = statistics.median(each[name] for each in rounds)
        ratio = statistics.median(each[REFERENCE] / each[name] for each in rounds)
        figure = f"{median:.0f} B" if "bytes" in work else f"{median * 1e6:,.1f} us"
        cells.append(figure if name == REFERENCE else f"{figure} ({ratio:.2f}x)")
    return f"| {work} | " + " | ".join(cells) + " |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--records", type=int, default=100_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--folder", type=Path, default=REPOSITORY)
    options = parser.parse_args()
    folder = Path(tempfile.mkdtemp(prefix="storage-bench-", dir=options.folder))
    try:
        click.echo("| log, 256-byte payloads | " + " | ".join(LOGS) + " |\n|---|" + "---|" * len(LOGS))
        for work, measure in log_works():
            rounds: list[Round] = []
            for number in range(options.rounds):
                rounds.append({})
                for name in LOGS:
                    place = folder / f"log-{name}-{work}-{number}"
                    place.mkdir()
                    rounds[-1][name] = measure(name, place)
            click.echo(shown(work, rounds, LOGS))
        click.echo(
            f"\n| state, {options.records} records of 256 bytes | "
            + " | ".join(STATES)
            + " |\n|---|"
            + "---|" * len(STATES)
        )
        for work, rounds in state_rounds(folder, options.records, options.rounds).items():
            click.echo(shown(work, rounds, STATES))
    finally:
        shutil.rmtree(folder)


if __name__ == "__main__":
    main()

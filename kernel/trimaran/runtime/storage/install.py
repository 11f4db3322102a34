"""Installs a peer's snapshot: it replaces the state store first, then the log, then the state in memory.

The first two steps are atomic and durable. After a crash between them, the state store records its origin, and
`settle` completes the log at the next start. Until the new state is loaded, the member serves from the old one in
memory, and reads of its history wait (`Store.retire`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Protocol

from trimaran.hooks.storage import LogContents, StorageCorruptError
from trimaran.member.base.steps import Steps
from trimaran.mvcc.revision import Revision
from trimaran.order import HardState, SnapshotMeta
from trimaran.runtime.base.jobs import StoreJobs, carried_out
from trimaran.state import meta
from trimaran.state.cluster_version import VERSION_KEY, decode_version, objection
from trimaran.state.dump import ByteReader, DumpError, read_parts
from trimaran.state.machine import Machine


class InstallOwner(Protocol):
    """Runs the next step in a later turn."""

    def in_turn(self, job: Callable[[], None]) -> None: ...


def install(
    stores: StoreJobs, snapshot: SnapshotMeta, hard_state: HardState, file: ByteReader, turns: InstallOwner
) -> Steps:
    """Returns the machine of the new state. Raises StorageError, DumpError: the member must stop.

    Nothing else may write to the stores meanwhile.
    """
    machine = Machine(stores.state, stores.value_cache_bytes)
    replace = partial(replace_state, stores, snapshot, file, machine.store.load_passing)
    yield from carried_out(stores.state_worker, replace, turns.in_turn)
    reset = partial(stores.log.reset, snapshot.index, snapshot.term, hard_state)
    yield from carried_out(stores.log_worker, reset, turns.in_turn)
    for _ in machine.load_slices():
        yield lambda resume: turns.in_turn(partial(resume, None))
    if (machine.applied_index, machine.applied_term) != (snapshot.index, snapshot.term):
        raise StorageCorruptError(
            f"a snapshot of entry {snapshot.index} contains the state as of {machine.applied_index}: its sender is faulty"
        )
    return machine


def replace_state(
    stores: StoreJobs,
    snapshot: SnapshotMeta,
    file: ByteReader,
    passing: Callable[[Iterable[Revision]], Iterable[Revision]] = iter,
) -> None:
    """`passing` sees each record on its way."""
    pairs, revisions = read_state(snapshot, file)
    stores.state.install(pairs, passing(revisions))


def read_state(
    snapshot: SnapshotMeta, file: ByteReader
) -> tuple[dict[str, list[tuple[bytes, bytes]]], Iterable[Revision]]:
    """The content to install. The records are read later. Raises DumpError."""
    pairs, revisions = read_parts(file)
    version = dict(pairs.get(meta.BUCKET, [])).get(VERSION_KEY)
    if version is not None and (reason := objection(decode_version(version))):
        raise DumpError(reason)
    kept = [(key, value) for key, value in pairs.get(meta.BUCKET, []) if key != meta.INSTALLED_KEY]
    kept.append((meta.INSTALLED_KEY, meta.encode_applied(snapshot.index, snapshot.term)))
    pairs[meta.BUCKET] = sorted(kept)
    return pairs, revisions


def is_half_installed(stores: StoreJobs, contents: LogContents, machine: Machine) -> bool:
    """Whether the member has crashed between the two steps."""
    installed = stores.state.get(meta.BUCKET, meta.INSTALLED_KEY)
    index, term = machine.applied_index, machine.applied_term
    if installed is None or meta.decode_applied(installed) != (index, term):
        return False
    return not (index < contents.start_index or holds(contents, index, term))  # the first: the state has fallen back


def settle(stores: StoreJobs, contents: LogContents, machine: Machine) -> LogContents:
    """After a crash between the two steps, reset the log to the state. Blocks. Returns the log's contents."""
    if not is_half_installed(stores, contents, machine):
        return contents
    index, term = machine.applied_index, machine.applied_term
    hard_state = HardState(max(contents.hard_state.term, term), contents.hard_state.vote, index)
    if hard_state.term != contents.hard_state.term:
        hard_state = hard_state._replace(vote=0)
    stores.log.reset(index, term, hard_state)
    return LogContents(hard_state, index, term, [])


def holds(contents: LogContents, index: int, term: int) -> bool:
    at = index - contents.start_index
    if at == 0:
        return contents.start_term == term
    return 0 < at <= len(contents.entries) and contents.entries[at - 1].term == term

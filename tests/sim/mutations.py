"""Puts mistakes into the kernel, one at a time, to see whether the simulator finds them.

A mutation is one small edit of one function's source, of a kind that has happened in a real program (a comment names
the issue or the paper). It replaces the function's code object, so it works wherever the function was imported,
and is undone afterwards. If an edit no longer fits, because the function has changed, that is an error.

Run as a program, it searches seeds from 0 for each mutation and writes the table of tests/sim/README.md; test_mutations.py
checks that table by running its seeds.
"""

from __future__ import annotations

import inspect
import re
import sys
import textwrap
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from types import CodeType, FunctionType
from typing import Any, Final

from trimaran.member import lease_expiry
from trimaran.member.member import Member
from trimaran.member.reads import Reads
from trimaran.mvcc.events import HistoryEvent
from trimaran.mvcc.index import KeyIndex
from trimaran.mvcc.watch import WatchHub
from trimaran.raft import quorum
from trimaran.raft.core import Raft
from trimaran.raft.leadership import LeaderState
from trimaran.raft.log import Log
from trimaran.raft.membership import ConfHistory
from trimaran.runtime import install
from trimaran.runtime.persistence import Persistence
from trimaran.runtime.turn import Turn
from trimaran.state import kv, txn
from trimaran.state.leases import Lessor
from trimaran.state.machine import Machine
from trimaran.state.membership import Membership
from trimaran_shared_log.appender import Appender
from trimaran_shared_log.core import SharedOrder
from trimaran_testing.sim.plan import SHARED_LOG, RunSettings
from trimaran_testing.sim.run import run
from trimaran_testing.sim.violation import Violation

#: Seeds after which a mutation counts as not found.
SEEDS_MAX = 2000
DOCS: Final = Path(__file__).with_name("README.md")
_BEGIN, _END = "<!-- mutations -->\n", "<!-- end of mutations -->\n"
_ROW: Final = re.compile(r"^\| ([^|]+?) \| ([^|]+?) \| (\d+) \|$", re.MULTILINE)


@dataclass(frozen=True)
class Mutation:
    """Replaces `old`, which must occur once in the function's source, with `new`."""

    name: str
    function: Any
    old: str
    new: str
    order: str = "raft"


@dataclass(frozen=True)
class Found:
    """The invariant that found the mutation, and the first seed in which it did."""

    name: str
    invariant: str
    seed: int


MUTATIONS: Final = (
    # Elections.
    Mutation(
        "a member votes twice in a term",
        Raft._handle_vote_request,
        "self.vote == message.sender\n",
        "True or self.vote == message.sender\n",
    ),
    Mutation(
        "a vote goes to a log that lacks entries (paper 5.4.1)",
        Raft._handle_vote_request,
        "free and self._log.has_all_of(message.index, message.log_term)",
        "free",
    ),
    Mutation(
        "a vote is sent before it is on disk",
        Raft._respond_to_vote,
        "self._send_durably(Message(kind, to=message.sender, sender=self.id, term=message.term))",
        "self._send(Message(kind, to=message.sender, sender=self.id, term=message.term))",
    ),
    Mutation(
        "a pre-vote is taken for a vote",
        Raft._count_vote,
        "self._campaign(Role.CANDIDATE, force=False)",
        "self._become_leader()",
    ),
    Mutation(
        "half of the voters are a majority",
        quorum.majority,
        "count // 2 + 1",
        "max(1, count // 2)",
    ),
    # The log.
    Mutation(
        "an entry of an older term is committed by counting (paper 5.4.2)",
        LeaderState._advance,
        "index > log.commit and log.term(index) == self.term",
        "index > log.commit",
    ),
    Mutation(
        "what contradicts the leader's log is not cut off",
        Log.accept,
        " or self.term(entry.index) != entry.term",
        "",
    ),
    Mutation(
        "a read does not see what a follower may know committed before its leader",
        LeaderState._serve,
        "max(self._log.commit, self._vouched)",
        "self._log.commit",
    ),
    Mutation(
        "a leader reports entries as durable before they are",
        LeaderState._vouch,
        "index = min(log.durable, last)",
        "index = last",
    ),
    Mutation(
        "a heartbeat commits what a follower may not hold",
        LeaderState._send_heartbeats,
        "known = min(progress.match, commit)",
        "known = commit",
    ),
    Mutation(
        "an append is accepted whatever comes before it",
        Raft._append,
        "elif log.matches(message.index, message.log_term):",
        "elif message.index <= log.last_index:",
    ),
    # Persistence.
    Mutation(
        "a response is sent before the entries it acknowledges are on disk",
        Raft._take_messages_after_persist,
        "ready.messages_after_persist, self._messages_after_persist = self._messages_after_persist, []",
        "ready.messages += self._messages_after_persist\n        self._messages_after_persist = []",
    ),
    Mutation(
        "the leader counts its own entries before they are on disk (etcd 14370)",
        LeaderState.entries_durable,
        "progress.update(self._log.durable)",
        "progress.update(self._log.last_index)",
    ),
    Mutation(
        "the log is truncated before the state is synced",
        Persistence._start_save,
        "if truncation is not None:\n            state.sync()\n",
        "pass\n",
    ),
    Mutation(
        "a failed log write counts as durable",
        Persistence._log_written,
        'if isinstance(result, Exception):\n        self._fail("log", result)\n    else:\n        self._written.append(write)',
        "self._written.append(write)",
    ),
    Mutation(
        "after a restart the last entry is applied again (etcd 11651)",
        Machine._load_place,
        "self.applied_index, self.applied_term = meta.decode_applied(applied)",
        "self.applied_index, self.applied_term = meta.decode_applied(applied)\n"
        "        self.applied_index = max(0, self.applied_index - 1)",
    ),
    Mutation(
        "the applied index runs ahead of what was applied (etcd 13766)",
        Machine.take_batch,
        "meta.encode_applied(self.applied_index, self.applied_term)",
        "meta.encode_applied(self.applied_index + 1, self.applied_term)",
    ),
    # Reads.
    Mutation(
        "a new leader answers reads before it has committed anything (etcd 7331)",
        LeaderState.read,
        "self._log.term(self._log.commit) != self.term",
        "False",
    ),
    Mutation(
        "a member answers reads without asking its leader",
        Member.read,
        "if self.is_current",
        "if self.machine.applied_index >= self.order.commit",
    ),
    Mutation(
        "a read does not wait until its index is applied",
        Reads.confirmed,
        "state.index <= self._member.machine.applied_index",
        "True",
    ),
    Mutation(
        "a read is forgotten when the leader it asked is gone (etcd 12680)",
        Reads.dropped,
        "self.new.extend(asked[2])",
        "pass",
    ),
    # Proposals.
    Mutation(
        "a proposal is forwarded twice",
        Raft._forward,
        "self._send(Message(MessageKind.PROPOSE, to=self.leader, sender=self.id, entries=entries))",
        "self._send(Message(MessageKind.PROPOSE, to=self.leader, sender=self.id, entries=entries))\n"
        "    self._send(Message(MessageKind.PROPOSE, to=self.leader, sender=self.id, entries=list(entries)))",
    ),
    Mutation(
        "a proposal is kept until it is answered, and proposed again",
        Raft.propose,
        "self._leadership.propose(payloads)",
        "self._leadership.propose(payloads + payloads[-1:] if self._log.last_index % 97 == 0 else payloads)",
    ),
    Mutation(
        "a member that stops says that what it has proposed was surely not done",
        Turn._take,
        "errors.Stopped()",
        "errors.NoLeader()",
    ),
    # Transactions and keys.
    Mutation(
        "comparisons of a transaction are not made at apply",
        txn.plan,
        "not compare.holds(reader, condition)",
        "False",
    ),
    Mutation(
        "a deletion does less where nobody waits for its answer",
        Machine._delete_range,
        "writing = self.store.write()",
        "request.range_end = request.range_end if _answered and self.applied_index % 7 else b''\n"
        "    writing = self.store.write()",
    ),
    Mutation(
        "prev_kv of a put is lost",
        kv.put,
        "request.prev_kv and prev is not None",
        "False",
    ),
    Mutation(
        "compaction drops the record that is read at its revision",
        KeyIndex._droppable,
        "return below if tombstone else below - 1",
        "return below",
    ),
    # Watches.
    Mutation(
        "compaction drops a deletion that a watch is owed (etcd 18089)",
        KeyIndex._droppable,
        "below = history.count_until(past, revision - 1)",
        "below = history.count_until(past, revision)",
    ),
    Mutation(
        "a watch resumes one revision late",
        WatchHub.add,
        "start_revision or self._store.revision + 1",
        "start_revision + 1 if start_revision else self._store.revision + 1",
    ),
    Mutation(
        "a watch from now on begins one revision late",
        WatchHub.add,
        "start_revision or self._store.revision + 1",
        "start_revision or self._store.revision + 2",
    ),
    Mutation(
        "a watch that catches up is behind by one record",
        WatchHub._catch_up_from,
        "records, last = self._window(first, records_max)",
        "records, last = self._window(first, records_max)\n    records = records[:-1] or records",
    ),
    Mutation(
        "watches do not notice that a snapshot has replaced the state",
        WatchHub.restore,
        "for watcher in list(group.synced):\n            self._displace(watcher)\n            self._place(watcher)",
        "pass",
    ),
    Mutation(
        "an event forgets what was there before",
        HistoryEvent._previous,
        "return self._store.at(record.key, record.main - 1)",
        "return None",
    ),
    # Leases.
    Mutation(
        "a renewal is answered and does not renew",
        Lessor.renew,
        "self._refresh(found)\n",
        "pass\n",
    ),
    Mutation(
        "a new leader counts a lease's time from its grant (etcd 14253, the other way)",
        Lessor.promote,
        "self.now + extend_s + (lease.remaining or lease.ttl)",
        "self.now + min(1, lease.ttl)",
    ),
    Mutation(
        "a new leader does not take over leases",
        Lessor.promote,
        "self._expiries.append((lease.expiry, lease.id))",
        "pass",
    ),
    # Membership.
    Mutation(
        "a snapshot carries an older configuration",
        ConfHistory.snapshot,
        "while len(self._history) > 1 and self._history[1][0] <= log.applied:\n        del self._history[0]",
        "pass",
    ),
    Mutation(
        "a member that has lost its volume votes again",
        Membership.is_other_incarnation,
        "known is not None and known.incarnation not in (0, incarnation)",
        "False",
    ),
    Mutation(
        "a leader commits its own removal",
        LeaderState._removes_self,
        "not self._config.step_down_on_removal or change.enters_joint",
        "True",
    ),
    # A shared log.
    Mutation(
        "a deposed leader's checkpoint shortens a lease",
        Machine._is_stale,
        "term != entry_term or sequence <= self.leader_sequence or ",
        "",
        SHARED_LOG,
    ),
    Mutation(
        "after an outage of the log, leases wait for the next write",
        lease_expiry.expire_leases,
        "if not take_over_leases(member):",
        "if not lessor.primary:",
        SHARED_LOG,
    ),
    Mutation(
        "a batch whose outcome is unknown is added again as another one",
        Appender._called,
        "self._owner.call_failed(result)",
        "self._owner.call_failed(result); sent.mark += 1",
        SHARED_LOG,
    ),
    Mutation(
        "what may have been trimmed meanwhile is added again",
        Appender._called,
        "if sent.attempts == 1:",
        "if True:",
        SHARED_LOG,
    ),
    Mutation(
        "a repeated batch asks only for what was trimmed since the last attempt",
        Appender._next,
        "sent.end.index,",
        "self._owner.end.index,",
        SHARED_LOG,
    ),
    Mutation(
        "a batch waits for ever for clients that do not come",
        Appender._gathered,
        "if self._gathering and number == self._number:",
        "if False:",
        SHARED_LOG,
    ),
    Mutation(
        "a read shares a call that had begun before",
        SharedOrder._have_read,
        "self._reading = False",
        "self._reading = False; contexts = contexts + self._contexts; self._contexts = []",
        SHARED_LOG,
    ),
    Mutation(
        "the leader of a shared log answers reads at once",
        SharedOrder.index_at_once,
        "return UNKNOWN",
        "return self.commit if self.leader == self.id else UNKNOWN",
        SHARED_LOG,
    ),
)
#: Not found in the seeds that were tried (25 to 60 for each): a stronger simulator should find them.
UNFOUND: Final = (
    Mutation(
        "the vote is not written down",
        Raft._take_write,
        "HardState(self.term, self.vote, commit)",
        "HardState(self.term, 0, commit)",
    ),
    Mutation(
        "a follower commits what it has, not what the leader has sent",
        Raft._append,
        "log.commit_to(min(message.commit, last))",
        "log.commit_to(min(message.commit, log.last_index))",
    ),
    Mutation(
        "an older snapshot replaces a newer state",
        Raft._snapshot,
        "if meta.index > known:",
        "if meta.index != known:",
    ),
    Mutation(
        "an entry is applied before it is on disk",
        Log.take_committed,
        "min(self.commit, self.durable, self.handed + count_max)",
        "min(self.commit, self.handed + count_max)",
    ),
    Mutation(
        "a crash between a snapshot's state and its log is not repaired",
        install.settle,
        "if _holds(contents, index, term):",
        "if True:",
    ),
    Mutation(
        "a leader answers reads without asking a quorum",
        LeaderState._serve,
        "if conf_active(",
        "if True or conf_active(",
    ),
    Mutation(
        "a read's requester alone confirms it, however many members there are",
        LeaderState._serve,
        "if conf_active(",
        "if follows or conf_active(",
    ),
    Mutation(
        "a renewal leaves an old checkpoint in force",
        Lessor.renew,
        "found.remaining or found.checkpointing",
        "False",
    ),
    Mutation(
        "a leader of an earlier term still ends leases (etcd 15247)",
        Machine._lease_expire,
        "if term == self.applied_term:",
        "if True:",
    ),
    Mutation(
        "a change of members counts before it is written down that it is committed",
        Log.commit_to,
        "if self.commit < self.config <= index:",
        "if False:",
    ),
    Mutation(
        "a second change of members begins before the first is applied",
        LeaderState.propose_conf_change,
        "if self._pending_conf_index > log.applied:",
        "if False:",
    ),
)


@contextmanager
def mutated(mutation: Mutation) -> Iterator[None]:
    """Put this mistake into the kernel until the end of the block."""
    function = mutation.function
    assert isinstance(function, FunctionType)
    before = function.__code__
    function.__code__ = _changed(mutation, function)
    try:
        yield
    finally:
        function.__code__ = before


def _changed(mutation: Mutation, function: FunctionType) -> CodeType:
    source = textwrap.dedent(inspect.getsource(function))
    source = source[re.search(r"^def ", source, re.MULTILINE).start() :]  # type: ignore[union-attr]  # decorators
    count = source.count(mutation.old)
    if count != 1:
        raise ValueError(
            f"{mutation.name}: {mutation.old!r} stands {count} times in {function.__qualname__}: adapt tests/sim/mutations.py"
        )
    names: dict[str, Any] = dict(function.__globals__)
    flags = __import__("__future__").annotations.compiler_flag
    code = compile(source.replace(mutation.old, mutation.new), f"<{mutation.name}>", "exec", flags=flags)
    exec(code, names)  # our own source, with our own edit
    made: Callable[..., object] = names[function.__name__]
    return made.__code__


def settings(seed: int, order: str = "raft") -> RunSettings:
    return RunSettings(members=3 if seed % 2 else 5, seconds=45, order=order)


def violation(mutation: Mutation, seed: int) -> Violation | None:
    with mutated(mutation):
        return run(seed, settings(seed, mutation.order)).violation


def search(mutation: Mutation, seeds: int = SEEDS_MAX) -> Found | None:
    """The first seed that finds the mutation; uses all cores."""
    with ProcessPoolExecutor() as pool:
        tries = [pool.submit(_invariant, mutation.name, seed) for seed in range(seeds)]
        for seed, tried in enumerate(tries):
            invariant = tried.result()
            if invariant is not None:
                pool.shutdown(cancel_futures=True)
                return Found(mutation.name, invariant, seed)
    return None


def _invariant(name: str, seed: int) -> str | None:
    """The invariant that the mutation breaks. Takes its name, because another process can receive only text."""
    mutation = next(each for each in (*MUTATIONS, *UNFOUND) if each.name == name)
    found = violation(mutation, seed)
    return None if found is None else found.invariant


def recorded(text: str) -> list[Found]:
    """The table of tests/sim/README.md."""
    table = text.partition(_BEGIN)[2].partition(_END)[0]
    return [Found(name, invariant, int(seeds) - 1) for name, invariant, seeds in _ROW.findall(table)]


def table(found: list[Found]) -> str:
    rows = [f"| {each.name} | {each.invariant} | {each.seed + 1} |" for each in found]
    return "\n".join(["| mistake | found as | seeds |", "|---|---|---|", *rows, ""])


def main(wanted: list[str]) -> int:
    """Search for all mutations, or those whose names contain one of `wanted`; only the first writes the table."""
    results: list[Found] = []
    missing = 0
    for mutation in (*MUTATIONS, *UNFOUND) if wanted else MUTATIONS:
        if wanted and not any(word in mutation.name for word in wanted):
            continue
        found = search(mutation)
        sys.stdout.write(f"{found or 'NOT FOUND'}: {mutation.name}\n")
        sys.stdout.flush()
        missing += found is None
        results += [found] if found is not None else []
    if not wanted and not missing:
        text = DOCS.read_text()
        before, _, rest = text.partition(_BEGIN)
        DOCS.write_text(before + _BEGIN + "\n" + table(results) + "\n" + _END + rest.partition(_END)[2])
    return int(missing > 0)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

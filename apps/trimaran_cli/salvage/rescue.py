"""Builds the best state that a damaged state and a damaged log allow, in the scratch store.

If the state is damaged and the log still has every entry, the log alone rebuilds it. Otherwise the result is what verifies
in the state, followed by the entries that it had not applied. Like `--force-new-cluster`, this takes the whole log as
committed, which it is for a lone member.
"""

from __future__ import annotations

from collections.abc import Mapping

from trimaran.api.wire import decode_kv
from trimaran.hooks.storage import StateStore
from trimaran.mvcc.batch import WriteBatch
from trimaran.mvcc.revision import Revision, revision_key
from trimaran.mvcc.store import FINISHED_COMPACT_KEY, SCHEDULED_COMPACT_KEY
from trimaran.order import Entry
from trimaran.state import alarms, leases, membership, meta
from trimaran.state.cluster_version import VERSION_KEY, encode_version
from trimaran_cli.salvage import access
from trimaran_cli.salvage.access import AccessChoice
from trimaran_cli.salvage.buckets import AUTH_BUCKETS, kept_leases, read_buckets, trusted_pairs
from trimaran_cli.salvage.checksums import Checksums
from trimaran_cli.salvage.history import History, drop_records, live_positions
from trimaran_cli.salvage.log import FoundLog
from trimaran_cli.salvage.records import RecordCopy
from trimaran_cli.salvage.replay import Touched, apply_entries, first_version, may_put, touched_by
from trimaran_cli.salvage.report import Report, SalvageError
from trimaran_cli.salvage.stores import DamagedState


class Rescue:
    """Creating it reads the state; then call `finish`. Raises SalvageError, ReplayError, and the scratch store's errors."""

    def __init__(self, state: DamagedState, scratch: StateStore, report: Report) -> None:
        self._state = state
        self._scratch = scratch
        self._report = report
        self._checksums = Checksums(state, report)
        self._buckets = read_buckets(state.store, self._checksums.summary, report)
        self._is_meta_verified = meta.BUCKET in self._buckets.verified
        self._version = self._buckets.version
        self._history = self._read_records()

    def _read_records(self) -> History:
        buckets, checksums, report = self._buckets, self._checksums, self._report
        compacted = buckets.compacted() if self._is_meta_verified else None
        finished = buckets.compacted(FINISHED_COMPACT_KEY) if self._is_meta_verified else 0
        missing = RecordCopy(self._state, checksums, compacted, report).run(self._scratch)
        self._has_only_strays = missing.has_only_strays
        if missing.has_surplus:
            drop_records(self._scratch, lambda record: checksums.expected(record.position) is None)
        if missing.is_unbounded:
            why = "are damaged or do not add up" if checksums.summary or report.errors else "do not exist"
            report.doubts.append(f"the state's checksums {why}, so records may be wrong or missing unnoticed")

        def is_verified(record: Revision) -> bool:
            return missing.is_unbounded or self._state.is_authenticated or bool(checksums.expected(record.position))

        history = History(missing, is_verified, report)
        history.follow(self._scratch, finished)
        history.conclude(finished)
        report.revision = max(history.revision, buckets.compacted())
        return history

    def finish(self, log: FoundLog, choice: AccessChoice) -> None:
        report = self._report
        if not (log.entries or self._history.keys or self._buckets.verified):
            raise SalvageError("; ".join(["neither the state nor the log has readable data", *report.errors[:1]]))
        is_intact = report.is_complete and not report.lost_records and not self._history.whole_from
        if not (is_intact and self._buckets.is_verified) and self._has_whole_history(log):
            self._from_log(log, choice)
        else:
            self._from_state(log, choice)
        if (members := len(self._buckets.pairs[membership.MEMBERS_BUCKET])) > 1:
            report.notes.append(f"this was one of {members} members: the others may have later writes")

    def _has_whole_history(self, log: FoundLog) -> bool:
        applied = self._buckets.applied
        if self._is_meta_verified and applied is not None:
            return log.has_all(1, max(1, applied[0]))
        if not self._history.keys:
            return log.has_all(1, 1)
        return log.is_end_known and log.has_all(1, max(1, log.last))

    def _from_log(self, log: FoundLog, choice: AccessChoice) -> None:
        report, found, entries = self._report, self._report.revision, _entries_after(log, 0)
        report.lost, report.doubtful, report.lost_records, report.doubts, report.may_lack_keys = {}, {}, {}, [], False
        report.notes = ["the state was rebuilt from the log, which begins with its first entry"]
        version = encode_version(first_version(entries, self._version))
        self._scratch.install({meta.BUCKET: [(VERSION_KEY, version)]}, ())
        report.revision = apply_entries(self._scratch, entries)
        doubt = _gap_after(log, 0)
        if not doubt and report.revision < self._history.revision:
            doubt = f"the log ends before revision {found}, which the state had"
        if doubt:
            report.doubts.append(f"{doubt}, so writes may be missing")
            self._decide_access(f"{doubt}, so changes of users or roles may be missing", choice, is_damaged=False)

    def _from_state(self, log: FoundLog, choice: AccessChoice) -> None:
        report, buckets = self._report, self._buckets
        entries, doubt = self._unapplied(log)
        touched, users = touched_by(entries), access.readable_auth(buckets)
        if doubt:
            report.doubts.append(f"{doubt}, so writes after revision {report.revision} may be missing")
        leased = [(key, last.lease) for key, last in self._history.keys.items() if last.lease and not last.is_lost]
        pairs = trusted_pairs(buckets, report) | (users or access.without_users(buckets))
        pairs[leases.BUCKET] = kept_leases(buckets, leased, report)
        self._write(pairs)
        is_exact = report.is_complete and self._is_meta_verified and users is not None
        if not is_exact:
            self._compact(report.revision)
        elif self._history.whole_from > buckets.compacted():
            self._compact(self._history.whole_from)
            is_exact = not touched.reads_history
        if entries and alarms.BUCKET not in buckets.verified:
            report.changes.append(
                "the alarms are lost, so writes and lease operations that they refused may have been applied"
            )
            is_exact = False
        if entries:
            self._replay(entries, None if is_exact else touched)
        self._settle_access(doubt, touched, choice, is_damaged=users is None)

    def _unapplied(self, log: FoundLog) -> tuple[list[Entry], str]:
        """The intact entries after the state's last one, and why they may not be all."""
        applied = self._buckets.applied
        if applied is not None and self._is_meta_verified:
            return _entries_after(log, applied[0]), _gap_after(log, applied[0])
        if applied is not None and applied[0] == log.last and log.is_end_known:
            return [], ""
        doubt = "the state's position in the log cannot be verified"
        if applied is not None and applied[0] + 1 in log.entries:
            return _entries_after(log, applied[0]), doubt
        if self._has_only_strays and self._history.keys:
            self._report.doubts.append("log entries may have been applied twice")
            return _entries_after(log, self._likely_applied(log)), doubt
        return [] if self._history.keys else _entries_after(log, 0), doubt

    def _likely_applied(self, log: FoundLog) -> int:
        """The index of the first entry that puts the state's newest value; 0 if there is none."""
        newest = max(live_positions(self._scratch).values(), default=None)
        wire = None if newest is None else self._scratch.revision(*newest)
        if wire is None:
            return 0
        kv = decode_kv(wire)
        return next((each.index for each in _entries_after(log, 0) if may_put(each, kv.key, kv.value)), 0)

    def _write(self, pairs: Mapping[str, Mapping[bytes, bytes | None]]) -> None:
        batch = WriteBatch()
        batch.pairs = {bucket: dict(each) for bucket, each in pairs.items()}
        self._scratch.commit(batch)

    def _compact(self, revision: int) -> None:
        """Also removes the lost keys, whose older values would otherwise be current."""
        live, lost = live_positions(self._scratch, revision), self._report.lost
        is_history_kept = self._report.is_complete

        def is_dropped(record: Revision) -> bool:
            is_old = record.main < revision or (record.main == revision and not is_history_kept)
            return record.key in lost or (is_old and live.get(record.key) != record.position)

        drop_records(self._scratch, is_dropped)
        if revision > 1:
            stored = revision_key(revision, 0, False)
            self._write({meta.BUCKET: {SCHEDULED_COMPACT_KEY: stored, FINISHED_COMPACT_KEY: stored}})

    def _replay(self, entries: list[Entry], doubted: Touched | None) -> None:
        report = self._report
        before = {} if doubted is None else live_positions(self._scratch)
        report.revision = apply_entries(self._scratch, entries)
        if doubted is None:
            return
        after = live_positions(self._scratch)
        for key in {*before, *after, *doubted.keys}:
            if before.get(key) != after.get(key) or doubted.covers(key):
                if key in after:
                    report.lost.pop(key, None)
                if key not in report.lost:
                    report.doubtful[key] = "a log entry that may write it was applied to an incomplete state"

    def _settle_access(self, doubt: str, touched: Touched, choice: AccessChoice, *, is_damaged: bool) -> None:
        buckets = self._buckets
        if is_damaged and access.is_verifiably_off(buckets) and not (doubt or touched.changes_auth):
            self._report.changes.append("the users and roles are damaged, and were removed; auth was off and stays off")
        elif is_damaged:
            self._decide_access("the users, the roles or the auth setting are damaged", choice, is_damaged=True)
        elif doubt:
            self._decide_access(f"{doubt}, so changes of users or roles may be missing", choice, is_damaged=False)
        elif not buckets.verified.issuperset(AUTH_BUCKETS):
            self._decide_access("the users and roles have no readable checksum", choice, is_damaged=False)

    def _decide_access(self, doubt: str, choice: AccessChoice, *, is_damaged: bool) -> None:
        found = {name: dict(self._scratch.scan(name)) for name in AUTH_BUCKETS}
        decided = access.decide(found, doubt, choice, self._report, is_damaged=is_damaged)
        self._write({name: {**dict.fromkeys(found[name]), **decided[name]} for name in AUTH_BUCKETS})


def _entries_after(log: FoundLog, index: int) -> list[Entry]:
    return [entry for _, entry in sorted(log.entries.items()) if entry.index > index]


def _gap_after(log: FoundLog, applied: int) -> str:
    """Why the entries after `applied` may be incomplete; empty if they are not."""
    if not log.has_all(applied + 1, log.last):
        first = next(index for index in range(applied + 1, log.last + 1) if index not in log.entries)
        count = log.last - applied - sum(index > applied for index in log.entries)
        return f"log entry {first} is lost" if count == 1 else f"{count} log entries from {first} on are lost"
    return "" if log.is_end_known and log.last >= applied else "the end of the log is lost or incomplete"

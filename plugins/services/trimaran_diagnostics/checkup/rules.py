"""The checks of `trimaran doctor`: facts in, findings out.

Pure. A check is silent about what the facts lack. Thresholds are those of deploy/chart/monitoring/alerts.yml where it
has one, and docs/reference/commands.md lists them. Every next step names a command, in the form that remedies.py describes.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from enum import IntEnum
from itertools import permutations
from typing import Final, NamedTuple

from trimaran_diagnostics.checkup.facts import (
    BUILT_IN,
    RECENT_S,
    SLOW_SYNC_S,
    Certificate,
    Counters,
    Earlier,
    Facts,
    Member,
    Reading,
)
from trimaran_diagnostics.checkup.remedies import (
    FREE_SPACE,
    MOVE_LEADER,
    RENEW,
    REPLACE,
    RESTART,
    RESTORE,
    START,
    by_origin,
    renew_or,
)
from trimaran_support.sizes import size

_LAG_ENTRIES: Final = 5000
_LEADER_CHANGES: Final = 5
#: The 99th percentile, but one or two slow syncs on an idle member are not a pattern.
_SLOW_SYNCS_SHARE, _SLOW_SYNCS_MIN = 0.01, 3
#: The difference at which etcd warns of clock drift.
_SKEW_S: Final = 1.0
_UNCOMPARED_S: Final = 900.0
_QUOTA_SHARE: Final = 0.8
#: Old revisions that are worth compacting in any store, and in one that has used a quarter of its quota.
_HISTORY_REVISIONS, _HISTORY_REVISIONS_IF_LARGE = 100_000, 100
#: A certificate with a short life is reported in its last fifth: tools such as cert-manager renew with a third left.
_EXPIRY_S, _EXPIRY_SHARE = 30 * 86400, 0.2
_BACKUP_AGE_S, _BACKUP_INTERVALS = 300.0, 3


class Severity(IntEnum):
    """How urgent a finding is. CRITICAL: requests are failing, or data is unprotected."""

    CRITICAL = 0
    WARNING = 1


class Finding(NamedTuple):
    severity: Severity
    summary: str
    evidence: str
    next_step: str

    def as_json(self, check: str) -> dict[str, str]:
        return {"check": check, **self._asdict(), "severity": self.severity.name.lower()}


def examine(facts: Facts, skipped: Collection[str] = ()) -> list[tuple[str, Finding]]:
    """Each finding with the name of its check, by severity and then in the order of CHECKS."""
    found = [(name, finding) for name, check in CHECKS.items() if name not in skipped for finding in check(facts)]
    return sorted(found, key=lambda each: each[1].severity)


# -- availability


def _leader(facts: Facts) -> Iterator[Finding]:
    """Report members that had no leader in either reading. A single leaderless reading only indicates an election."""
    without = [each for each in facts.members if each.first.has_leader is False and each.last.has_leader is False]
    if any(each.last.has_leader for each in facts.members):  # the check `repairs` reports the others
        without = [each for each in without if not each.last.is_repairing]
    if not without:
        return
    evidence = f"no leader is known to {_names(without)}"
    if without[0].last.order != "raft":
        step = (
            "test the database with `pg_isready`, and start it with `pg_ctl start`; order_not_reached in the "
            "member's log gives the cause"
        )
        yield Finding(Severity.CRITICAL, f"the database is unavailable to {_names(without)}", evidence, step)
    elif any(each.last.has_leader for each in facts.members):
        step = (
            "peer_unreachable and peer_refused in the logs give the cause; repair the network, or correct a "
            "peer URL with `trimaran member update MEMBER --peer-urls URL`"
        )
        yield Finding(Severity.CRITICAL, f"the leader is unreachable from {_names(without)}", evidence, step)
    else:
        evidence += f"; {len(facts.members)} of {len(facts.members) + len(facts.absent)} members responded"
        step = (
            f"reconnect a majority of the members, or start each with {START}; if they are lost, see "
            f"docs/disaster-recovery.md, and if none has survived, run {RESTORE}"
        )
        yield Finding(Severity.CRITICAL, "the cluster has no leader", evidence, step)


def _alarms(facts: Facts) -> Iterator[Finding]:
    names = {each.id: each.name for each in facts.members} | {each.id: each.name for each in facts.absent}
    steps = {
        "NOSPACE": f"{FREE_SPACE}, and last `trimaran alarm disarm`",
        "CORRUPT": (
            "keep every member's data, and follow docs/disaster-recovery.md#data-corruption: if the damaged "
            f"member does not repair itself, stop it, copy its directory, and run {REPLACE}; last, run "
            "`trimaran alarm disarm`"
        ),
    }
    for kind in sorted({each.kind for each in facts.alarms}):
        raised = sorted(
            {names.get(id, f"{id:x}" if id else "no particular member") for id, each in facts.alarms if each == kind}
        )
        summary = f"a {kind} alarm is active, so writes are rejected"
        step = steps.get(kind, "see `trimaran alarm list`, remove the cause, and run `trimaran alarm disarm`")
        yield Finding(Severity.CRITICAL, summary, f"raised for {', '.join(raised)}", step)


def _writes(facts: Facts) -> Iterator[Finding]:
    for each in facts.members:
        if each.last.refusal:
            step = "do what the evidence and the member's log say, and check the result with `trimaran endpoint health`"
            yield Finding(Severity.CRITICAL, f"member {each.name} refuses writes", each.last.refusal, step)
    if stalled := [each for each in facts.members if each.last.are_writes_stalled and each.last.has_leader]:
        evidence = f"trimaran_writes_stalled is 1 on {_names(stalled)}"
        step = (
            f"look for disk_stalled and writes_stalled in the logs; if a disk hangs, stop its member and run {REPLACE}"
        )
        if stalled[0].last.order != "raft":
            step = "see writes_stalled in the logs, and start a missing synchronous standby with `pg_ctl start`"
        where = "" if len(stalled) == len(facts.members) else f" through {_names(stalled)}"
        yield Finding(Severity.CRITICAL, f"writes do not commit{where}", evidence, step)


def _comparison(facts: Facts) -> Iterator[Finding]:
    for each in facts.members:
        if each.last.uncompared_s > _UNCOMPARED_S:
            evidence = f"member {each.name} has been trying for {_span(each.last.uncompared_s)}"
            step = f"members_not_compared in its log names the members: reconnect them, or start each with {START}"
            yield Finding(Severity.WARNING, "the members' data could not be compared", evidence, step)


def _repairs(facts: Facts) -> Iterator[Finding]:
    for each in facts.members:
        if each.last.is_repairing:
            step = (
                "if this lasts, repair_waiting, peer_unreachable or order_not_reached in its log gives the cause; "
                f"start each stopped member with {START}"
            )
            summary = f"member {each.name} is repairing damaged data, and serves no requests"
            yield Finding(Severity.WARNING, summary, "trimaran_repairing is 1", step)
        elif each.last.repairs:
            evidence = f"trimaran_repairs_total is {each.last.repairs}"
            step = (
                "check its disk and memory; state_damaged in its log gives the cause; to leave a faulty machine, run "
                f"{REPLACE}"
            )
            yield Finding(Severity.WARNING, f"member {each.name} has repaired damaged data", evidence, step)


def _down(facts: Facts) -> Iterator[Finding]:
    for each in facts.absent:
        if each.has_started:
            step = (
                "read its log: a member that repairs itself at its start (state_damaged) does not respond until it "
                f"has finished; if it has stopped, start it with {START}; if its data or its machine is lost, see "
                f"docs/server-died.md, which may lead to {REPLACE}"
            )
            if any(other.last.order == "postgresql" for other in facts.members):
                step = (
                    f"read its log, and start it with {START}; a member that has stopped leaves the list within seconds"
                )
            step = renew_or(step, each.error)
            yield Finding(Severity.WARNING, f"member {each.name} is down or unreachable", each.error, step)
        else:
            remove = by_origin("remove-member DIR NAME", f"`trimaran member remove {each.id:x}`")
            step = f"start it with {START}, or run {remove}"
            yield Finding(Severity.WARNING, f"member {each.name} was added but has not started", each.error, step)


def _endpoints(facts: Facts) -> Iterator[Finding]:
    if len(set(facts.cluster_ids.values())) > 1:
        evidence = _grouped((url, f"cluster ID {id:x}") for url, id in facts.cluster_ids.items())
        step = (
            "run `export ETCDCTL_ENDPOINTS=URLS`, or set --endpoints, with the client URLs that `trimaran member list "
            "--endpoints URL` shows for the right one; if these should be one cluster, stop the clients and compare "
            "the data"
        )
        yield Finding(Severity.CRITICAL, "the endpoints belong to different clusters", evidence, step)
    if unlisted := unlisted_endpoints(facts):
        step = (
            "unless one is only cut off or behind, stop the clients, and compare the data with "
            "`trimaran endpoint status -w table`; keep one side, and for each "
            f"member of the other, save a snapshot, stop it, and run {REPLACE}"
        )
        summary = "the endpoints have one cluster ID, but belong to separate clusters"
        yield Finding(Severity.CRITICAL, summary, "; ".join(unlisted), step)
    for url, error in facts.dead_endpoints.items():
        step = f"correct --endpoints, or start its member with {START}"
        yield Finding(Severity.WARNING, f"endpoint {url} does not respond", error, step)


def unlisted_endpoints(facts: Facts) -> list[str]:
    """Describe each pair of endpoints with one cluster ID in which the first does not list the second."""
    return [
        f"{url} does not list member {other.member_id:x} at {other_url}"
        for (url, one), (other_url, other) in permutations(facts.listings.items(), 2)
        if one.cluster_id == other.cluster_id and other.member_id not in one.listed
    ]


def _behind(facts: Facts) -> Iterator[Finding]:
    """Report lagging members. Uses the others' commit index from the first reading, to ignore entries in flight."""
    for each in facts.members:
        committed = max((other.first.committed or 0 for other in facts.members if other is not each), default=0)
        if each.last.applied is None or each.last is each.first:
            continue
        lag, is_stuck = committed - each.last.applied, each.last.applied == each.first.applied
        if lag > _LAG_ENTRIES or (lag > 0 and is_stuck):
            evidence = f"it has applied {each.last.applied:,} of {committed:,} entries"
            if is_stuck:
                evidence += f", and none in the last {_span(each.last.at - each.first.at)}"
            step = (
                "check its disk and network, and look for snapshot_refused in its log; if it cannot catch up, run "
                f"{REPLACE}"
            )
            yield Finding(Severity.WARNING, f"member {each.name} is behind", evidence, step)


# -- recent events


def _recent(member: Member) -> Earlier | None:
    """The member's events in the longest known period of at most RECENT_S, and the length of that period."""
    first, last = member.first, member.last
    if last.counters is None:
        return None
    if last.uptime_s is not None and last.uptime_s <= RECENT_S:
        return Earlier(last.uptime_s, last.counters)
    age_s, then = last.earlier or Earlier(last.at - first.at, first.counters or last.counters)
    return Earlier(age_s, Counters(*(now - before for now, before in zip(last.counters, then, strict=True))))


def _syncs(facts: Facts) -> Iterator[Finding]:
    for each in facts.members:
        period_s, (_, syncs, slow) = _recent(each) or Earlier(0, Counters())
        if slow < _SLOW_SYNCS_MIN or slow <= syncs * _SLOW_SYNCS_SHARE:
            continue
        evidence = f"{slow:,} of {syncs:,} in the last {_span(period_s)} took over {SLOW_SYNC_S * 1000:.0f} ms"
        if each.last.order == "raft":
            step = (
                "move the data, or the log (--wal-dir), to a faster or less busy disk; until then, if the member "
                f"leads, run {MOVE_LEADER}"
            )
            yield Finding(Severity.WARNING, f"disk syncs on {each.name} are slow", evidence, step)
        else:
            step = (
                "check the load on the database, its disks and its synchronous standbys: `psql -c 'TABLE "
                "pg_stat_activity'` shows what commits wait for"
            )
            yield Finding(Severity.WARNING, f"database commits from {each.name} are slow", evidence, step)


def _elections(facts: Facts) -> Iterator[Finding]:
    seen = [
        (recent.counters.leader_changes, recent.age_s, each.name) for each in facts.members if (recent := _recent(each))
    ]
    changes, period_s, name = max(seen, default=(0, 0.0, ""))
    if changes > _LEADER_CHANGES:
        evidence = f"{name} saw {changes:,} leader changes in the last {_span(period_s)}"
        step = (
            "look for restarts, and for slow_disk, slow_network and slow_turn in the logs; if the delays are "
            "unavoidable, restart each member with a larger `trimaran serve --config-file FILE --election-timeout MS`"
        )
        yield Finding(Severity.WARNING, "the leader changes frequently", evidence, step)


def _clocks(facts: Facts) -> Iterator[Finding]:
    """Report members whose clock differs from the median one, which is taken to be right."""
    clocks = sorted((each.last.clock, each.name) for each in facts.members if each.last.clock is not None)
    for clock, name in clocks:
        median, reference = clocks[(len(clocks) - 1) // 2]
        skew_s, error_s = clock.offset_s - median.offset_s, clock.error_s + median.error_s
        if abs(skew_s) - error_s > _SKEW_S:
            direction = "ahead of" if skew_s > 0 else "behind"
            evidence = f"it is {_span(abs(skew_s))} {direction} the clock of {reference}, to within {_span(error_s)}"
            step = (
                "synchronize the clocks with NTP, for example by `timedatectl set-ntp true` on each host; tokens, "
                "certificates and restoring to a time depend on them"
            )
            yield Finding(Severity.WARNING, f"the clock of {name} is off", evidence, step)


# -- data


def _lasting_bytes(reading: Reading) -> int:
    """What the quota counts, and the member cannot free by itself. Only etcd counts the free pages of its file."""
    is_etcd = bool(reading.version) and not reading.version.startswith("trimaran")
    if is_etcd:
        return reading.size_bytes or 0
    return (reading.used_bytes or 0) - reading.droppable_bytes


def _quota_share(reading: Reading) -> float:
    quota_bytes = reading.quota_bytes or 0
    return _lasting_bytes(reading) / quota_bytes if quota_bytes > 0 else 0.0


def _quota(facts: Facts) -> Iterator[Finding]:
    full = [each for each in facts.members if _quota_share(each.last) > _QUOTA_SHARE]
    if not full:
        return
    fullest = max(full, key=lambda each: _quota_share(each.last))
    stored, quota = _lasting_bytes(fullest.last), fullest.last.quota_bytes or 0
    used = fullest.last.used_bytes or stored
    evidence = f"{fullest.name} stores {size(stored)} of {size(quota)} ({stored / quota:.0%})"
    if used < stored:
        evidence += f"; {size(used)} is in use"
    step = FREE_SPACE
    if used < stored / 2:
        step = "run `trimaran defrag --cluster`"
    yield Finding(Severity.WARNING, f"the quota is nearly full on {_names(full)}", evidence, step)


def _history(facts: Facts) -> Iterator[Finding]:
    """Report a long, uncompacted history. A compacting client like Kubernetes soon keeps under 90 % of revisions."""
    if any(each.last.is_compacting or each.last.droppable_bytes for each in facts.members):
        return
    known = (each.last for each in facts.members if each.last.compact_revision is not None)
    latest = max(known, key=lambda each: each.revision or 0, default=Reading())
    revision, compacted, keys = latest.revision or 0, max(latest.compact_revision or 0, 0), latest.keys or 0
    old = revision - compacted - keys
    limit = _HISTORY_REVISIONS_IF_LARGE if _quota_share(latest) > 0.25 else _HISTORY_REVISIONS
    if old >= max(limit, keys) and compacted < revision / 10:
        last = f"the last compaction was at {compacted:,}" if compacted else "there has been no compaction"
        evidence = f"the revision is {revision:,}, the number of keys is {keys:,}, and {last}"
        step = "set --auto-compaction-retention, for example to 1h, or run `trimaran compaction REVISION` regularly"
        yield Finding(Severity.WARNING, "the history is not being compacted", evidence, step)


def _backup(facts: Facts) -> Iterator[Finding]:
    """Check the leader's continuous backup. Having none is not a finding, because the cluster may be backed up in another way."""
    configured = [each for each in facts.members if each.last.backup is not None]
    for leader in facts.members if configured else ():
        backup = leader.last.backup
        step = (
            "fix what backup_failed, task_denied or task_failed in its log reports; if only this member cannot reach "
            f"the archive, run {MOVE_LEADER}; check with `trimaran backup status URL`, and until then, back up with "
            "`trimaran snapshot save FILE`"
        )
        if not leader.last.is_leader:
            continue
        if backup is None:
            evidence = f"--backup-url is set on {_names(configured)}, but not on the leader, {leader.name}"
            step = "restart each member that lacks it with `trimaran serve --config-file FILE --backup-url URL`"
            yield Finding(Severity.CRITICAL, "the backup is not running", evidence, step)
        elif backup.age_s is None and backup.has_failed:
            evidence = f"the leader, {leader.name}, has tried and failed to archive"
            yield Finding(Severity.CRITICAL, "the backup is failing", evidence, step)
        elif (backup.age_s or 0) > max(_BACKUP_AGE_S, _BACKUP_INTERVALS * backup.interval_s):
            evidence = f"the leader, {leader.name}, last updated the archive {_span(backup.age_s or 0)} ago"
            yield Finding(Severity.CRITICAL, "the backup is stale", evidence, step)
        elif backup.lag_s > max(_BACKUP_AGE_S, _BACKUP_INTERVALS * backup.interval_s):
            evidence = f"the leader, {leader.name}, has archived nothing that can be restored for {_span(backup.lag_s)}"
            yield Finding(Severity.CRITICAL, "the backup is stale", evidence, step)


def _tasks(facts: Facts) -> Iterator[Finding]:
    """The backup has its own check."""
    for task in sorted({name for each in facts.members for name in each.last.failing_tasks} - {"backup"}):
        members = [each for each in facts.members if task in each.last.failing_tasks]
        evidence = f"its last run on {_names(members)} failed, and none has lasted for 30 s since"
        step = (
            "fix what task_failed or task_denied in that member's log reports; if it lacks a permission, give its user "
            "a role in the policy file, or run `trimaran user grant-role USER ROLE`"
        )
        yield Finding(Severity.WARNING, f"the task {task} is failing", evidence, step)


# -- configuration


def _certificates(facts: Facts) -> Iterator[Finding]:
    owned = [(f"of {each.name}", one) for each in facts.members for one in each.last.certificates]
    owned += [("of this command", one) for one in facts.own_certificates]
    for owner, each in sorted(owned, key=lambda pair: pair[1].valid_until):
        left_s, step = each.valid_until - facts.now, f"run {RENEW}"
        if each.source.endswith("auto-tls"):
            step = "run `rm -r DATA_DIR/fixtures/SIDE` (client or peer), restart the member, and give clients the new certificate"
        elif each.source.endswith("-ca-file"):
            by_hand = "sign a new certificate for the CA's key with `openssl req -x509 -key KEY`"
            step = f"run {by_origin('renew DIR', by_hand)}, and give every member and client the new CA file"
        if left_s < 0:
            evidence = f"the certificate {each.source} expired {_span(-left_s)} ago"
            yield Finding(Severity.CRITICAL, f"a certificate {owner} has expired", evidence, step)
        elif left_s < notice_s(each):
            evidence = f"the certificate {each.source} expires in {_span(left_s)}"
            yield Finding(Severity.WARNING, f"a certificate {owner} expires soon", evidence, step)


def notice_s(certificate: Certificate) -> float:
    return min(_EXPIRY_S, (certificate.valid_until - certificate.valid_from) * _EXPIRY_SHARE)


def _listeners(facts: Facts) -> Iterator[Finding]:
    if found := _exposed((each for each in facts.members if each.allows_anonymous), "client"):
        evidence = f"callers need no password or certificate at {found}"
        step = (
            "with stored roles, run `trimaran user add root` and `trimaran auth enable`; with a policy file, "
            "remove the rule that `trimaran auth can-i read KEY --as-anonymous` shows; or set "
            "--client-cert-auth, or listen on 127.0.0.1"
        )
        yield Finding(Severity.WARNING, "anyone who can reach the client port can read the keys", evidence, step)
    if found := _exposed((each for each in facts.members if each.last.order == "raft"), "peer"):
        evidence = f"peers need no certificate or key at {found}"
        step = (
            "use https peer URLs and `trimaran serve --config-file FILE --peer-trusted-ca-file CA`, or nacl with keys from "
            "`trimaran keygen`; on a private network, use `trimaran doctor --skip listeners`"
        )
        yield Finding(Severity.WARNING, "anyone who can reach the peer port can act as a member", evidence, step)


def _exposed(members: Iterable[Member], side: str) -> str:
    listeners = ((each.name, one) for each in members for one in each.last.listeners)
    return ", ".join(f"{one.url} ({name})" for name, one in listeners if one.side == side and not one.is_local)


def _versions(facts: Facts) -> Iterator[Finding]:
    versions = [(each.name, each.last.version) for each in facts.members if each.last.version]
    if len({version for _, version in versions}) > 1:
        step = (
            "finish the upgrade: run `pip install WHEEL_OR_CHECKOUT` for each older member, and "
            f"{RESTART}; see docs/upgrading.md"
        )
        yield Finding(Severity.WARNING, "the members run different versions", _grouped(versions), step)


def _settings(facts: Facts) -> Iterator[Finding]:
    for setting in sorted({setting for each in facts.members for setting in each.last.settings}):
        values = [(each.name, each.last.settings[setting]) for each in facts.members if setting in each.last.settings]
        if len({value for _, value in values}) > 1:
            step = (
                "use one value: `trimaran config show --config-file FILE` shows a member's settings; correct them, "
                f"and {RESTART}; a policy file needs no restart"
            )
            yield Finding(Severity.WARNING, f"the members differ in {setting}", _grouped(values), step)


def _plugins(facts: Facts) -> Iterator[Finding]:
    if found := [
        (each.name, ",".join(each.last.bypassed_wrappers)) for each in facts.members if each.last.bypassed_wrappers
    ]:
        evidence = f"the backup has no key, and these wrappers may encrypt the data: {_grouped(found)}"
        step = (
            f"run `trimaran encryption add-key FILE`, set --backup-key-file on all members, and {RESTART}; if the wrapper "
            "does not encrypt, declare that with encrypts=False"
        )
        yield Finding(Severity.WARNING, "the backup is not encrypted", evidence, step)


def notes(facts: Facts) -> Iterator[str]:
    """Facts that are not problems. The check `versions` covers the built-in plugins."""
    yield from (f"writes wait on {each.name}: {each.last.pause}" for each in facts.members if each.last.pause)
    for plugin in sorted({plugin for each in facts.members for plugin in each.last.plugins}):
        versions = [(each.name, each.last.plugins[plugin]) for each in facts.members if plugin in each.last.plugins]
        if len({version for _, version in versions if not version.startswith(BUILT_IN)}) > 1:
            yield f"the members run different versions of {plugin}: {_grouped(versions)}"


# -- wording


def _names(members: Iterable[Member]) -> str:
    return ", ".join(each.name for each in members)


def _grouped(values: Iterable[tuple[str, str]]) -> str:
    """Format (owner, value) pairs, grouped by value: "128 on m1, m2; 64 on m3"."""
    owners: dict[str, list[str]] = {}
    for owner, value in values:
        owners.setdefault(value, []).append(owner)
    return "; ".join(f"{value} on {', '.join(names)}" for value, names in owners.items())


def _span(seconds: float) -> str:
    for unit, unit_s in (("days", 86400), ("hours", 3600), ("minutes", 60)):
        if seconds >= 2 * unit_s:
            return f"{seconds / unit_s:.0f} {unit}"
    return f"{seconds:.1f} s" if seconds >= 0.1 else f"{seconds * 1000:.0f} ms"


#: By the name that `--skip` and the output use, the most urgent first.
CHECKS: Final[Mapping[str, Callable[[Facts], Iterable[Finding]]]] = {
    "leader": _leader,
    "alarms": _alarms,
    "writes": _writes,
    "down": _down,
    "endpoints": _endpoints,
    "quota": _quota,
    "backup": _backup,
    "tasks": _tasks,
    "comparison": _comparison,
    "repairs": _repairs,
    "behind": _behind,
    "syncs": _syncs,
    "elections": _elections,
    "certificates": _certificates,
    "listeners": _listeners,
    "clocks": _clocks,
    "history": _history,
    "versions": _versions,
    "settings": _settings,
    "plugins": _plugins,
}

"""The simulator finds bugs where features meet. No seed is pinned: each bug names the plans that can show it."""

import re
from dataclasses import replace
from itertools import count, islice

import pytest

from tests.apps.testing.sim.plans import changes_members_during
from tests.system.mutations.inject import Mutation, load, mutated
from trimaran_testing.sim.plan import make_plan
from trimaran_testing.sim.plan_types import RunSettings
from trimaran_testing.sim.run import run

pytestmark = [pytest.mark.long, pytest.mark.source]

SETTINGS = RunSettings(members=3, seconds=36, order="raft", recipes=False, asyncio=False)
SEEDS_MAX = 30
KNOWN = load()


def has(plan, kind):
    return any(fault.kind == kind for fault in plan.faults)


def snapshots_often(plan):
    return plan.weather.config.snapshot_count <= 20 and plan.clients[0].role == "keys" and has(plan, "isolate")


def damages(*details):
    """Encryption would notice the damage too."""
    return lambda plan: not plan.features.encrypted and any(fault.detail in details for fault in plan.faults)


def cannot_dial_for_long(plan):
    faults = [fault for fault in plan.faults if fault.kind == "one way" and fault.detail != "deaf"]
    return any(fault.until_us - fault.at_us > 8_000_000 for fault in faults)


def stalls(kind):
    return lambda plan: plan.only_stalls and has(plan, kind)


def abandons_a_long_lease(plan):
    return any(fault.kind == "abandoned lease" and fault.value >= 12 for fault in plan.faults)


BUGS = [
    (
        Mutation(
            "an unknown leader stays unknown",
            "trimaran.runtime.cluster.rosters:Rosters._learn",
            "self.follow()",
            "pass",
        ),
        lambda plan: len(plan.faults) == 1 and has(plan, "newcomer leads"),
        "liveness",
    ),
    (
        Mutation(
            "the log is truncated during a transfer",
            "trimaran.member.parts.replication:LocalLog._needed_by_others",
            "index = min(index, has)",
            "pass",
        ),
        lambda plan: snapshots_often(plan) and plan.weather.stream_bytes_per_s == 1_000,
        "catching up",
    ),
    (
        Mutation("a backup ignores the free space", "trimaran.disk.space:check_space", "free < needed", "False"),
        lambda plan: has(plan, "nearly full"),
        "optional work",
    ),
    (
        Mutation(
            "a denial is ignored",
            "trimaran_policy.policy:Policy.authorize",
            "(denying.roles and denying.at(key, roles)) or ",
            "",
        ),
        lambda plan: plan.features.policy,
        "access control",
    ),
    (
        Mutation(
            "an observer misses events",
            "trimaran_server.pipeline.observers:ObserverQueue.add",
            "self._is_full() and",
            "self._added % 9 == 8 and",
        ),
        lambda plan: plan.features.audit and plan.clients[0].role == "keys",
        "audit",
    ),
    (
        Mutation(
            "the checksum of a record is not verified",
            "trimaran.mvcc.checksums:RecordChecksums._match",
            "fields_checksum(record) == fields[number]",
            "True",
        ),
        lambda plan: plan.seed > 500 and damages("record key", "record number")(plan),  # no earlier seed shows it
        "equal hashes|serializability",
    ),
    (
        Mutation(
            "the checksum of a bucket is not verified",
            "trimaran.state.checksum_summary:Summary.check_bucket",
            "total != self.buckets.get(bucket, 0)",
            "False",
        ),
        lambda plan: plan.seed > 1300 and damages("extra pair")(plan),  # few seeds show it, and no earlier one
        "equal hashes",
    ),
    (
        Mutation("the comparison ignores leases", "trimaran.state.mark:take_mark", "list(lessor.all())", "[]"),
        damages("lease"),
        "no comparison has repaired it|differ in 'leases'",
    ),
    (
        Mutation(
            "the majority is blamed",
            "trimaran_server.upkeep.verdict:conclude",
            "member not in group",
            "member in group",
        ),
        lambda plan: has(plan, "divergence"),
        "only damage is repaired",
    ),
    (
        Mutation(
            "a failed commit is ignored",
            "trimaran.runtime.storage.persistence:Persistence._start_save",
            "except BaseException as error:",
            "except StorageError: pass\n        except BaseException as error:",
        ),
        damages("commit once"),
        "only damage is repaired|equal hashes",
    ),
    (
        Mutation(
            "a stalled leader stays",
            "trimaran.member.duties.progress:ProgressMonitor._hand_over_if_others_commit",
            "self._hand_over()",
            "pass",
        ),
        stalls("hung disk"),
        "healthy majority.*still leads",
    ),
    (
        Mutation(
            "a lease expires while its renewal waits",
            "trimaran.member.parts.lease_timers:LeaseTimers._next_expired",
            "or ends_at <= until",
            "or lease.expiry <= until",
        ),
        stalls("slow disks"),
        "lease: renewed in time",
    ),
    (
        Mutation(
            "a member follows a leader that it cannot dial",
            "trimaran.member.member:Member.step",
            "self._expects_link(message.sender)",
            "True",
        ),
        cannot_dial_for_long,
        "lost leader",
    ),
    (
        Mutation(
            "the remaining time of a lease is not saved",
            "trimaran.member.parts.lease_timers:LeaseTimers._take_checkpoint",
            "remaining >= (lease.remaining or lease.ttl)",
            "True",
        ),
        abandons_a_long_lease,
        "lease: expires in time.*the log still has",
    ),
    (
        Mutation(
            "leases expire only while all members are connected",
            "trimaran.member.parts.lease_expiry:LeaseExpiry.tick",
            "timers.has_expired()",
            "timers.has_expired() and len(self._member.linked_since) >= 2",
        ),
        lambda plan: plan.clients[0].role == "holder" and changes_members_during("outage")(plan),
        "lease: expires in time.*after its end",
    ),
    (
        Mutation(
            "leases expire a little late",
            "trimaran.member.parts.lease_timers:LeaseTimers.has_expired",
            "self._next_expired(self.now)",
            "self._next_expired(self.now - 1.5)",
        ),
        lambda plan: has(plan, "abandoned lease"),
        "lease: expires in time.* 1\\.. s after its end",
    ),
    (
        Mutation(
            "the size of the store is counted in bits",
            "trimaran.member.member:Member.measured",
            "self.used_bytes = in_use",
            "self.used_bytes = 8 * in_use",
        ),
        lambda plan: plan.weather.quota_bytes and not has(plan, "outage"),
        "alarm: has a cause",
    ),
    (
        Mutation(
            "a membership change counts on members that are down",
            "trimaran_server.services.cluster:Reconfiguration._validate",
            " or self._check_health(change)",
            "",
        ),
        changes_members_during("outage"),
        "membership: quorum kept",
    ),
    (
        Mutation(
            "a range ignores its descending order", "trimaran.state.kv:is_descending", "return ", "return False and "
        ),
        lambda plan: has(plan, "queries"),
        "queries",
    ),
    (
        Mutation(
            "a user keeps a deleted role",
            "trimaran.state.auth:AuthState._role_delete",
            "self._holders.get(request.role, ())",
            "()",
        ),
        lambda plan: has(plan, "administration"),
        "expected response",
    ),
    (KNOWN["a response is sent before the entries it acknowledges are on disk"], bool, "durable on a quorum"),
    (KNOWN["a member answers reads without asking its leader"], bool, "real time"),
    # If no other client has seen the skipped revision, it appears to have changed nothing.
    (KNOWN["a watch resumes one revision late"], bool, "watch: |no operation explains revision .*: no change"),
]
BACKUP_BUGS = [
    (
        Mutation(
            "the time of day expires files",
            "trimaran_backup.expiry:expire",
            "run.memory.ages.age_s(base, now)",
            "run.position.tip.second - base.end.second",
        ),
        lambda plan: sum(fault.kind == "wall clock" for fault in plan.faults) > 4,
        "backup: retained",
    ),
    (
        Mutation(
            "expiry trusts a snapshot", "trimaran_backup.expiry:expire", "await is_intact(run, catalog, base)", "True"
        ),
        # Few seeds show it, and no earlier one.
        lambda plan: (
            plan.seed > 1400 and sum((each.detail, each.value) == ("damages a file", 0) for each in plan.faults) > 1
        ),
        "backup: retained",
    ),
    (
        Mutation(
            "a restore drops its last entries",
            "trimaran_backup.replay:_ArchiveReplay._apply",
            "entry.index > index",
            "entry.index >= index",
        ),
        bool,
        "backup: exact",
    ),
    (
        Mutation(
            "the backup ends at its first failure",
            "trimaran_backup.changes:Changes.repeat",
            "min(run.options.interval_s, _RETRY_MAX_S)",
            "1000",
        ),
        lambda plan: plan.only_stalls and {"state", "is full"} <= {fault.detail for fault in plan.faults},
        "backup: current",
    ),
]


@pytest.mark.parametrize("bug", BUGS + BACKUP_BUGS, ids=lambda bug: bug[0].name)
def test_bug_is_found(bug):
    mutation, can_show, invariant = bug
    settings = replace(SETTINGS, backup=bug in BACKUP_BUGS)
    seeds = islice((seed for seed in count() if can_show(make_plan(seed, settings))), SEEDS_MAX)
    with mutated(mutation):
        violation = next(filter(None, (run(seed, settings).violation for seed in seeds)), None)
    assert re.search(invariant, str(violation))

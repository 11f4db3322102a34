"""The thresholds of `trimaran doctor`, its output, and its reading of metrics, without a server."""

from __future__ import annotations

import inspect
import json
import re
from dataclasses import replace
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from tests.build import REPOSITORY
from trimaran.metrics.family import counter
from trimaran.runtime.base.config import NodeConfig
from trimaran_cli import main
from trimaran_cli.checkup import report, survey
from trimaran_diagnostics import description
from trimaran_diagnostics.checkup import readings
from trimaran_diagnostics.checkup.facts import (
    Absent,
    Alarm,
    Backup,
    Certificate,
    Clock,
    Counters,
    Earlier,
    Facts,
    Listener,
    Listing,
    Member,
    Reading,
)
from trimaran_diagnostics.checkup.readings import Metrics, from_description, from_metrics
from trimaran_diagnostics.checkup.rules import CHECKS, examine
from trimaran_diagnostics.description import CounterHistory, describe

NOW, DAY = 1_800_000_000, 86400
HEALTHY = Reading(
    version="trimaran 1",
    has_leader=True,
    committed=10_000,
    applied=10_000,
    size_bytes=100,
    quota_bytes=1000,
    revision=10,
    compact_revision=0,
    keys=5,
    uptime_s=30 * DAY,
    counters=Counters(leader_changes=40, syncs=1000, slow_syncs=500),
    clock=Clock(0, 0.01),
    settings={"--max-txn-ops": "128"},
)


def cluster(first: dict | None = None, *, anonymous: bool = True, **changes) -> Facts:
    """Three members, of which m3 leads and has the changes; `first` applies only to its first reading."""
    last = replace(HEALTHY, is_leader=True, at=1, **changes)
    others = [Member(n, f"m{n}", HEALTHY, replace(HEALTHY, at=1), anonymous) for n in (1, 2)]
    return Facts(NOW, [*others, Member(3, "m3", replace(last, at=0, **(first or {})), last, anonymous)])


def alone(**changes) -> Facts:
    return Facts(NOW, cluster(**changes).members[2:])


def listing(*listed: set[int]) -> Facts:
    """The members that each of m1, m2, ... has listed."""
    return replace(cluster(), listings={f"url{n}": Listing(7, n, frozenset(each)) for n, each in enumerate(listed, 1)})


def certificate(life_days: float, left_days: float) -> list[Certificate]:
    return [Certificate("of --cert-file", NOW + (left_days - life_days) * DAY, NOW + left_days * DAY)]


CASES = {
    "events long ago": (cluster(), None),
    "an election between the readings": (cluster({"has_leader": True}, has_leader=False), None),
    "a member without a leader": (cluster(has_leader=False), "leader"),
    "members not compared": (cluster(uncompared_s=1000.0), "comparison"),
    "a repair in progress": (cluster(is_repairing=True), "repairs"),
    "a repair": (cluster(repairs=1), "repairs"),
    "refused writes": (cluster(refusal="it is displaced"), "writes"),
    "writes that wait": (cluster(pause="it is a standby"), None),
    "endpoints that list each other": (listing({1, 2}, {1, 2, 3}), None),
    "an endpoint that lists only itself": (listing({1, 2}, {2}), "endpoints"),
    "stalled writes": (cluster(are_writes_stalled=True), "writes"),
    "a member that is catching up": (cluster({"applied": 10}, applied=5000), None),
    "a member far behind": (cluster({"applied": 10}, applied=4999), "behind"),
    "a member that applies nothing": (cluster(applied=9999), "behind"),
    "five recent elections": (cluster(earlier=Earlier(600, Counters(35, 1000, 500))), None),
    "six recent elections": (cluster(earlier=Earlier(600, Counters(34, 1000, 500))), "elections"),
    "two recent slow syncs": (cluster(earlier=Earlier(600, Counters(40, 998, 498))), None),
    "one percent of slow syncs": (cluster(earlier=Earlier(600, Counters(40, 700, 497))), None),
    "more slow syncs": (cluster(earlier=Earlier(600, Counters(40, 701, 497))), "syncs"),
    "slow syncs between the readings": (cluster({"counters": Counters(40, 997, 497)}), "syncs"),
    "slow syncs since a recent start": (cluster(uptime_s=900, counters=Counters(1, 9, 3)), "syncs"),
    "skew within the uncertainty": (cluster(clock=Clock(3, 2.5)), None),
    "a clock that is behind": (cluster(clock=Clock(-1.1, 0.01)), "clocks"),
    "80 % of the quota": (cluster(used_bytes=800), None),
    "more of the quota": (cluster(used_bytes=801), "quota"),
    "free pages in the file": (cluster(size_bytes=1500, used_bytes=500), None),
    "free pages by a status alone": (alone(version="", size_bytes=1500, used_bytes=500), None),
    "free pages in etcd's file": (alone(version="3.7.0", size_bytes=801, used_bytes=500), "quota"),
    "history that will be dropped": (alone(revision=100_005, used_bytes=990, droppable_bytes=190), None),
    "live keys beside such history": (alone(used_bytes=990, droppable_bytes=189), "quota"),
    "no quota": (cluster(used_bytes=801, quota_bytes=-1), None),
    "a long history": (alone(revision=100_005), "history"),
    "a short history": (alone(revision=100_004), None),
    "a short history of large values": (alone(revision=105, used_bytes=251), "history"),
    "many keys written once": (alone(revision=900_000, keys=700_000), None),
    "automatic compaction": (alone(revision=900_000, is_compacting=True), None),
    "a client that compacts": (alone(revision=900_000, compact_revision=600_000), None),
    "one compaction long ago": (alone(revision=900_000, compact_revision=1000), "history"),
    "a backup that is starting": (cluster(backup=Backup()), None),
    "a backup that has recovered": (cluster(backup=Backup(20, has_failed=True)), None),
    "a backup that never worked": (cluster(backup=Backup(has_failed=True)), "backup"),
    "a backup that hangs before its first upload": (cluster(backup=Backup(lag_s=301)), "backup"),
    "a stale backup that is dated in the future": (cluster(backup=Backup(-3600, lag_s=301)), "backup"),
    "a stale backup": (cluster(backup=Backup(301)), "backup"),
    "an hourly backup": (cluster(backup=Backup(4000, interval_s=3600)), None),
    "31 days of a year left": (cluster(certificates=certificate(365, 31)), None),
    "29 days of a year left": (cluster(certificates=certificate(365, 29)), "certificates"),
    "a third of a day left": (cluster(certificates=certificate(1, 0.33)), None),
    "a tenth of a day left": (cluster(certificates=certificate(1, 0.1)), "certificates"),
    "another version": (cluster(version="trimaran 2"), "versions"),
    "an unknown version": (cluster(version=""), None),
    "another setting": (cluster(settings={"--max-txn-ops": "1"}), "settings"),
    "a setting that only one member reports": (cluster(settings={"--admission": "limits"}), None),
    "an open client port": (cluster(listeners=[Listener("client", "http://db.example:2379")]), "listeners"),
    "a client port with auth": (cluster(anonymous=False, listeners=[Listener("client", "http://[::]:2379")]), None),
    "a peer port despite auth": (cluster(anonymous=False, listeners=[Listener("peer", "tcp://[::]:1")]), "listeners"),
    "unused peer flags": (cluster(order="postgresql", listeners=[Listener("peer", "http://0.0.0.0:1")]), None),
    **{
        url: (cluster(listeners=[Listener("client", url)]), None)
        for url in ("http://localhost:1", "http://127.0.0.2:1", "https://[::1]:1", "unix:///run/a.sock")
    },
}


@pytest.mark.parametrize(("facts", "check"), CASES.values(), ids=CASES)
def test_check_reports_only_beyond_its_threshold(facts: Facts, check: str | None) -> None:
    assert [name for name, _ in examine(facts)] == ([check] if check else [])


@pytest.mark.parametrize(
    ("make", "summary"), [(cluster, "writes do not commit through m3"), (alone, "writes do not commit")]
)
def test_stalled_members_are_named_unless_all_are_stalled(make, summary) -> None:
    ((_, finding),) = examine(make(are_writes_stalled=True))
    assert (finding.summary, finding.evidence) == (summary, "trimaran_writes_stalled is 1 on m3")


def test_member_that_joins_between_the_readings_is_no_split() -> None:
    first, second = listing({1}, {1, 2}).listings, listing({1, 2}, {1, 2}).listings
    assert examine(replace(cluster(), listings=survey._in_either(first, second))) == []
    assert examine(replace(cluster(), listings=survey._in_either(first, first))) != []


def test_backup_is_not_running_if_only_a_follower_has_it() -> None:
    facts = cluster()
    follower = replace(facts.members[0], last=replace(HEALTHY, backup=Backup()))
    ((_, finding),) = examine(replace(facts, members=[follower, *facts.members[1:]]))
    assert finding.evidence == "--backup-url is set on m1, but not on the leader, m3"


def test_failing_task_is_reported_unless_it_is_the_backup() -> None:
    ((check, finding),) = examine(cluster(failing_tasks=["backup", "feed"]))
    assert (check, finding.summary) == ("tasks", "the task feed is failing")


def test_critical_findings_come_first_and_skipped_checks_are_omitted() -> None:
    facts = replace(cluster(used_bytes=900, certificates=certificate(90, -1)), absent=[Absent(4, "m4", "refused")])
    assert [name for name, _ in examine(facts)] == ["certificates", "down", "quota"]
    assert [name for name, _ in examine(facts, ["down"])] == ["certificates", "quota"]


def test_text_from_servers_cannot_control_the_terminal() -> None:
    text = "a\x1b[2J\nb\x9b\u202e\udc80"
    facts = replace(cluster(), absent=[Absent(4, text, text)], alarms=[Alarm(4, text)], unchecked=[text])
    lines, as_json = report.as_lines(facts, examine(facts)), report.as_json(facts, examine(facts))
    assert all(line.isprintable() for line in [*lines, as_json])
    assert r"WARNING: member a\x1b[2J\nb\x9b\u202e\udc80 is down or unreachable [down]" in lines
    assert json.loads(as_json)["members"][-1] == {"id": "4", "name": text, "responded": False}


def test_slow_syncs_are_those_above_the_bucket() -> None:
    metrics = Metrics.parse(
        "etcd_server_leader_changes_seen_total 2\n"
        'etcd_disk_wal_fsync_duration_seconds_bucket{le="0.128"} 5\n'
        'etcd_disk_wal_fsync_duration_seconds_bucket{le="0.256"} 7\n'
        'etcd_disk_wal_fsync_duration_seconds_bucket{le="+Inf"} 10\n'
        "etcd_disk_wal_fsync_duration_seconds_count 10\n"
        "etcd_server_quota_backend_bytes NaN\n"
    )
    reading = from_metrics(metrics, 0, NOW)
    assert (reading.counters, reading.quota_bytes) == (Counters(2, 10, 3), None)


@pytest.mark.parametrize("text", ["", "[]", '{"name": "m1"}'])
def test_description_in_another_format_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="unknown format"):
        from_description(text, 0)


def test_history_keeps_the_counters_of_the_last_15_minutes() -> None:
    history, name = CounterHistory(), "etcd_server_leader_changes_seen_total"
    assert history.oldest(0) is None
    for now in range(0, 2000, 10):
        history.remember(SimpleNamespace(now=lambda now=now: now, metrics=lambda now=now: [counter(name, "", now)]))
    assert history.oldest(2000) == {"age_s": 890, "metrics": [(name, {}, 1110)]}
    assert history.oldest(3000) is None


@pytest.mark.parametrize(
    ("words", "code", "message"),
    [
        (["extra"], 128, "accepts no arguments"),
        (["--skip", "clocks,nothing"], 128, "unknown check 'nothing'"),
        (["-w", "table"], 4, "table not supported"),
        (["--cacert", "missing.pem"], 128, "missing.pem cannot be read"),
    ],
)
def test_invalid_arguments_are_reported(words: list[str], code: int, message: str, tmp_path) -> None:
    result = CliRunner().invoke(main, ["doctor", "--endpoints", f"unix://{tmp_path}/none", *words])
    assert (result.exit_code, message in result.stderr) == (code, True), result.output


def test_reference_lists_every_check() -> None:
    page = (REPOSITORY / "docs/reference/commands.md").read_text().partition("# The checks\n")[2].partition("\n#")[0]
    assert re.findall(r"^\| `(\w+)` \|", page, re.MULTILINE) == [*CHECKS, "directory"]


@pytest.mark.parametrize(("failures_before", "has_failed"), [(3, False), (2, True)])
def test_only_recent_failures_of_the_backup_count(failures_before, has_failed) -> None:
    def activity(failures):
        families = [counter("trimaran_backup_active", "", 1), counter("trimaran_backup_failures_total", "", failures)]
        config = NodeConfig(plugin_options={"tasks.backup": {"interval-s": 600}})
        return SimpleNamespace(config=config, now=lambda: next(times), unix_time=float, metrics=lambda: families)

    history, times = CounterHistory(), iter([0, 800])
    history.remember(activity(failures_before))
    fields = describe(activity(3), history) | {"clock_offset_s": 0, "clock_error_s": 0, "plugins": None}
    assert from_description(json.dumps(fields), 0)[0].backup == Backup(None, has_failed, 600)


def test_members_describe_every_metric_of_their_own_that_doctor_reads():
    read = set(re.findall(r'"(trimaran_[a-z_]+)"', inspect.getsource(readings)))
    assert "trimaran_repairs_total" in read
    assert {name.removesuffix("_count").removesuffix("_bucket") for name in read} <= description._METRICS


def test_member_that_is_unreachable_with_an_expired_certificate_needs_renewal() -> None:
    [(_, finding)] = examine(replace(cluster(), absent=[Absent(4, "m4", "certificate has expired")]))
    assert "cluster renew" in str(finding)

// Overview: charts of the last minutes: requests, latency, size, lag, watches, leases, leader changes.

import { call } from "./api.js";
import { chart } from "./charts.js";
import { count, h, hex, size } from "./dom.js";
import { status } from "./members.js";
import { quantile, readMetrics, total } from "./metrics.js";
import { poll } from "./polling.js";
import { guarded } from "./problem.js";

const PAUSE_MS = 2000;
/** The kept readings: five minutes. They are kept while another view is shown. */
const KEPT = 150;
const readings = [];

const READS = /grpc_method="(Range|RangeStream)"/;
const WRITES = /grpc_method="(Put|DeleteRange|Txn)"/;
const CALLS = /grpc_type="unary"/;

export function overview(place, { signal }) {
  const body = h("div", {}, h("p", { class: "quiet" }, "Reading…"));
  place.append(body);
  poll(() => guarded(body, "Overview", async () => {
    readings.push(await read(signal));
    if (readings.length > KEPT) readings.shift();
    body.replaceChildren(leaderLine(readings.at(-1)), h("div", { class: "charts" }, charts()));
  }), PAUSE_MS, signal);
}

async function read(signal) {
  const [metrics, { members = [], header }] = await Promise.all([readMetrics(signal), call("cluster/member/list", {}, { signal })]);
  const statuses = await Promise.all(members.map((member) => status(member, signal)));
  const commit = Math.max(...statuses.map((each) => Number(each.raftIndex ?? 0)));
  const lags = Object.fromEntries(members.map((member, at) =>
    [member.name || hex(member.ID), statuses[at].error ? null : commit - Number(statuses[at].raftAppliedIndex ?? 0)]));
  const own = statuses[members.findIndex((member) => member.ID === header.member_id)] ?? {};
  const leader = members.find((member) => member.ID === own.leader);
  return { at: performance.now(), metrics, lags, leader: leader && (leader.name || hex(leader.ID)) };
}

function leaderLine({ leader, metrics }) {
  const summary = leader ? ["Leader is ", h("strong", {}, leader), "."]
    : [h("strong", { class: "bad" }, "There is no leader."), " Writes and linearizable reads wait for one."];
  const keys = count(total(metrics, "etcd_debugging_mvcc_keys_total"));
  const revision = count(total(metrics, "etcd_debugging_mvcc_current_revision"));
  return h("p", { id: "leader", role: "status" }, summary, ` ${keys} keys at revision ${revision}.`);
}

/** A value for each reading. Values that need two readings are missing for the first. */
const each = (value) => readings.map(({ metrics }) => value(metrics));
const between = (value) => readings.map((now, at) => (at ? value(readings[at - 1], now) : null));
const rate = (wanted) => between((before, now) =>
  ((total(now.metrics, "grpc_server_handled_total", wanted) - total(before.metrics, "grpc_server_handled_total", wanted)) * 1000) /
  (now.at - before.at));
const latency = (name, part) => between((before, now) => quantile(before.metrics, now.metrics, name, part));

const perSecond = (value) => `${value < 10 ? value.toFixed(1) : count(Math.round(value))}/s`;
const milliseconds = (value) => `${(value * 1000).toPrecision(2)} ms`;
const whole = (value) => count(Math.round(value));

function charts() {
  const timed = "grpc_server_handling_seconds_bucket" in readings.at(-1).metrics;
  const quota = total(readings.at(-1).metrics, "etcd_server_quota_backend_bytes");
  const names = Object.keys(readings.at(-1).lags);
  return [
    chart({ title: "Requests", show: perSecond,
      series: [{ name: "reads", values: rate(READS) }, { name: "writes", values: rate(WRITES) }, { name: "all calls", values: rate(CALLS) }] }),
    chart({ title: "Latency", show: milliseconds,
      series: [
        ...(timed ? [{ name: "calls, 99 %", values: latency("grpc_server_handling_seconds", 0.99) }] : []),
        { name: "log write, 99 %", values: latency("etcd_disk_wal_fsync_duration_seconds", 0.99) },
        { name: "median", values: latency("etcd_disk_wal_fsync_duration_seconds", 0.5) }],
      note: timed ? "" : "calls are timed with --metrics extensive" }),
    chart({ title: "State size", show: size, limit: quota,
      series: [{ name: "on disk", values: each((metrics) => total(metrics, "etcd_mvcc_db_total_size_in_bytes")) },
        { name: "in use", values: each((metrics) => total(metrics, "etcd_mvcc_db_total_size_in_use_in_bytes")) }],
      note: quota ? `quota: ${size(quota)}` : "no quota" }),
    chart({ title: "Member lag, in log entries", show: whole,
      series: names.map((name) => ({ name, values: readings.map(({ lags }) => lags[name] ?? null) })) }),
    chart({ title: "Watches", show: whole,
      series: [{ name: "open", values: each((metrics) => total(metrics, "etcd_debugging_mvcc_watcher_total")) },
        { name: "behind", values: each((metrics) => total(metrics, "etcd_debugging_mvcc_slow_watcher_total")) }] }),
    chart({ title: "Leases", show: whole,
      series: [{ name: "granted", values: each((metrics) => total(metrics, "trimaran_leases")) }] }),
    chart({ title: "Leader changes", show: whole,
      series: [{ name: "since the start", values: each((metrics) => total(metrics, "etcd_server_leader_changes_seen_total")) }] }),
  ];
}

// Overview: charts of the last minutes: requests, latency, size, lag, watches, leases, leader changes.

import { call } from "./api.js";
import { chart } from "./charts.js";
import { count, h, hex, size } from "./dom.js";
import { status } from "./members.js";
import { quantile, readMetrics, total } from "./metrics.js";
import { poll } from "./polling.js";
import { guarded } from "./problem.js";
import { BYTES, COUNT, RATE, SECONDS } from "./units.js";

const PAUSE_MS = 2000;
/** How long readings are kept, also while another view is shown. */
const KEPT_MS = 5 * 60_000;
const readings = [];

const READS = /grpc_method="(Range|RangeStream)"/;
const WRITES = /grpc_method="(Put|DeleteRange|Txn)"/;
const CALLS = /grpc_type="unary"/;
const DURATION = "trimaran_request_duration_seconds";

export function overview(place, { signal }) {
  const body = h("div", {}, h("p", { class: "quiet" }, "Reading…"));
  place.append(body);
  poll(() => guarded(body, "Overview", async () => {
    readings.push(await read(signal));
    while (readings.at(-1).at - readings[0].at > KEPT_MS) readings.shift();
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
  return { at: performance.now(), time: Date.now(), metrics, lags, leader: leader && (leader.name || hex(leader.ID)) };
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
const handled = ({ metrics }, wanted) => total(metrics, "grpc_server_handled_total", wanted);
/** Counters start from zero again when the member restarts. */
const rate = (wanted) => between((before, now) =>
  (Math.max(0, handled(now, wanted) - handled(before, wanted)) * 1000) / (now.at - before.at));
const latency = (name, part, wanted) => between((before, now) => quantile(before.metrics, now.metrics, name, part, wanted));

const percent = new Intl.NumberFormat("en", { style: "percent", maximumFractionDigits: 1 });

function charts() {
  const logWrites = "trimaran_shared_log_append_seconds_bucket" in readings.at(-1).metrics
    ? "trimaran_shared_log_append_seconds" : "etcd_disk_wal_fsync_duration_seconds";
  const quota = total(readings.at(-1).metrics, "etcd_server_quota_backend_bytes");
  const stored = total(readings.at(-1).metrics, "etcd_mvcc_db_total_size_in_bytes");
  const names = Object.keys(readings.at(-1).lags);
  const times = readings.map(({ time }) => time);
  return [
    chart({ title: "Requests", times, unit: RATE,
      series: [{ name: "reads", values: rate(READS) }, { name: "writes", values: rate(WRITES) }, { name: "all calls", values: rate(CALLS) }] }),
    chart({ title: "Latency", times, unit: SECONDS,
      series: [
        { name: "reads p99", values: latency(DURATION, 0.99, /kind="read"/) },
        { name: "writes p99", values: latency(DURATION, 0.99, /kind="write"/) },
        { name: "log write p99", values: latency(logWrites, 0.99) },
        { name: "log write p50", values: latency(logWrites, 0.5) }] }),
    chart({ title: "State size", times, unit: BYTES,
      series: [{ name: "on disk", values: each((metrics) => total(metrics, "etcd_mvcc_db_total_size_in_bytes")) },
        { name: "in use", values: each((metrics) => total(metrics, "etcd_mvcc_db_total_size_in_use_in_bytes")) }],
      note: quota ? `${percent.format(stored / quota)} of the ${size(quota)} quota` : "No quota" }),
    chart({ title: "Member lag, in log entries", times, unit: COUNT,
      series: names.map((name) => ({ name, values: readings.map(({ lags }) => lags[name] ?? null) })) }),
    chart({ title: "Watches", times, unit: COUNT,
      series: [{ name: "open", values: each((metrics) => total(metrics, "etcd_debugging_mvcc_watcher_total")) },
        { name: "behind", values: each((metrics) => total(metrics, "etcd_debugging_mvcc_slow_watcher_total")) }] }),
    chart({ title: "Leases", times, unit: COUNT,
      series: [{ name: "granted", values: each((metrics) => total(metrics, "trimaran_leases")) }] }),
    chart({ title: "Leader changes", times, unit: COUNT,
      series: [{ name: "since the start", values: each((metrics) => total(metrics, "etcd_server_leader_changes_seen_total")) }] }),
  ];
}

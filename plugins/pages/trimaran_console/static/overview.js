// Overview: the cluster's health, and charts of the last minutes: requests, latency, size, lag, watches, leases, leader changes.

import { chart } from "./charts.js";
import { cluster, leaderSentence, nameOf, onCluster } from "./cluster.js";
import { count, counted, h, size } from "./dom.js";
import { health } from "./health.js";
import { earlierMetrics, quantile, readMetrics, total } from "./metrics.js";
import { pause, poll } from "./polling.js";
import { guarded } from "./problem.js";
import { refresh } from "./refresh.js";
import { BYTES, COUNT, RATE, SECONDS } from "./units.js";

const PAUSE_MS = 2000;
/** The least time between two readings from which a rate is computed. */
const GAP_MS = 250;
/** How long readings are kept, also while another view is shown. */
const KEPT_MS = 5 * 60_000;
const readings = [];

const READS = /kind="read"/;
const WRITES = /kind="write"/;
const CALLS = /grpc_type="unary"/;
const DURATION = "trimaran_request_duration_seconds";

export function overview(place, { signal }) {
  const body = h("div", {}, h("p", { class: "quiet" }, "Reading…"));
  const leader = h("p", { id: "leader", role: "status" });
  let latest = null;
  const drawLeader = () => refresh(leader, cluster.members ? leaderSentence() : null, latest && !cluster.error ? contents(latest) : null);
  place.append(health(signal), leader, body);
  onCluster(drawLeader, signal);
  let opening = true;
  poll(() => guarded(body, "Overview", async () => {
    if (opening) await addEarlier(signal);
    opening = false;
    latest = await read(signal);
    readings.push(latest);
    while (readings.at(-1).at - readings[0].at > KEPT_MS) readings.shift();
    drawLeader();
    refresh(body, h("div", { class: "charts" }, charts()));
  }), PAUSE_MS, signal);
}

/** Fill the time in which this view was not open. A rate needs two readings, so this ends with a fresh one. */
async function addEarlier(signal) {
  for (const { age_ms, metrics } of await earlierMetrics(signal)) {
    const at = performance.now() - age_ms;
    const isNew = !readings.length || at > readings.at(-1).at + GAP_MS;
    if (isNew && age_ms > GAP_MS) readings.push({ at, time: Date.now() - age_ms, metrics, lags: {} });
  }
  const metrics = await readMetrics(signal);
  readings.push({ at: performance.now(), time: Date.now(), metrics, lags: {} });
  await pause(GAP_MS, signal);
}

async function read(signal) {
  const metrics = await readMetrics(signal);
  const members = cluster.members ?? [];
  const commit = Math.max(...members.map(({ status }) => Number(status?.raftIndex ?? 0)));
  const lags = members.map((member) => [nameOf(member), member.status ? commit - Number(member.status.raftAppliedIndex ?? 0) : null]);
  return { at: performance.now(), time: Date.now(), metrics, lags: Object.fromEntries(lags) };
}

function contents({ metrics }) {
  const keys = counted(total(metrics, "etcd_debugging_mvcc_keys_total"), "key");
  return ` ${keys} at revision ${count(total(metrics, "etcd_debugging_mvcc_current_revision"))}.`;
}

/** A value for each reading. Values that need two readings are missing for the first. */
const each = (value) => readings.map(({ metrics }) => value(metrics));
const between = (value) => readings.map((now, at) => (at ? value(readings[at - 1], now) : null));
/** Counters start from zero again when the member restarts. */
const rate = (name, wanted) => between((before, now) => (name in before.metrics
  ? (Math.max(0, total(now.metrics, name, wanted) - total(before.metrics, name, wanted)) * 1000) / (now.at - before.at) : null));
const latency = (name, part, wanted) => between((before, now) => quantile(before.metrics, now.metrics, name, part, wanted));

const percent = new Intl.NumberFormat("en", { style: "percent", maximumFractionDigits: 1 });

function charts() {
  const logWrites = "trimaran_shared_log_append_seconds_bucket" in readings.at(-1).metrics
    ? "trimaran_shared_log_append_seconds" : "etcd_disk_wal_fsync_duration_seconds";
  const quota = total(readings.at(-1).metrics, "etcd_server_quota_backend_bytes");
  const used = total(readings.at(-1).metrics, "etcd_mvcc_db_total_size_in_use_in_bytes");
  const names = Object.keys(readings.at(-1).lags);
  const times = readings.map(({ time }) => time);
  return [
    chart({ title: "Requests", times, unit: RATE,
      series: [{ name: "reads", values: rate(`${DURATION}_count`, READS) }, { name: "writes", values: rate(`${DURATION}_count`, WRITES) },
        { name: "all calls", values: rate("grpc_server_handled_total", CALLS) }] }),
    chart({ title: "Latency", times, unit: SECONDS,
      series: [
        { name: "reads p99", values: latency(DURATION, 0.99, READS) },
        { name: "writes p99", values: latency(DURATION, 0.99, WRITES) },
        { name: "log write p99", values: latency(logWrites, 0.99) },
        { name: "log write p50", values: latency(logWrites, 0.5) }] }),
    chart({ title: "State size", times, unit: BYTES,
      series: [{ name: "on disk", values: each((metrics) => total(metrics, "etcd_mvcc_db_total_size_in_bytes")) },
        { name: "in use", values: each((metrics) => total(metrics, "etcd_mvcc_db_total_size_in_use_in_bytes")) }],
      note: quota ? `${percent.format(used / quota)} of the ${size(quota)} quota` : "No quota" }),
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

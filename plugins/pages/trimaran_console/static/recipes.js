// Locks and jobs: locks and elections, periodic jobs, queues, failing jobs and dead letters. It scans only on request, and never polls.
//
// The member does the scan, with the code of `trimaran list`. Names, labels, errors and values arrive in base64.

import { fromBase64, keyText, shown, toBase64 } from "./bytes.js";
import { inMember } from "./diagnostics.js";
import { button, clockTime, count, counted, h, row, table } from "./dom.js";
import { lineField } from "./fields.js";
import { guarded, guardedChange } from "./problem.js";
import { refresh } from "./refresh.js";
import { fragment, remember } from "./route.js";
import { formatTime } from "./times.js";

const ERROR_BYTES_MAX = 2000;
const COLOURS = { holder: "good", succeeded: "good", interrupted: "warn", failed: "bad", damaged: "bad" };

const line = (base64, bytes_max = 120) => shown(fromBase64(base64), { line: true, bytes_max });
const optional = (base64, bytes_max) => (base64 ? line(base64, bytes_max) : "");
const time = (text) => (text ? h("time", {}, formatTime(Date.parse(text) / 1000)) : "");
const status = (word) => h("span", { class: COLOURS[word] }, word);
const numbers = (...names) => names.map((name) => ({ name, number: true }));
const failureCells = ({ attempts, error }) => [{ number: String(attempts ?? "") }, optional(error, ERROR_BYTES_MAX)];

export function recipes(place, { signal, write, home, given: { prefix = home } }) {
  const field = lineField("prefix", "Prefix", prefix);
  const summary = h("div", {});
  const results = h("div", { class: "recipes" });
  let loading = new AbortController();

  async function load() {
    loading.abort();
    loading = new AbortController();
    summary.replaceChildren(h("p", { class: "quiet" }, "Reading the keys…"));
    await guarded(summary, "Scan of this prefix", async () => {
      const request = { prefix: toBase64(field.read()) };
      const found = await inMember("Recipes", request, AbortSignal.any([signal, loading.signal])).catch((error) => {
        if (error.name !== "AbortError") results.replaceChildren();
        throw error;
      });
      summary.replaceChildren(summaryOf(found));
      refresh(results, tables(found, write));
    });
  }

  function onsubmit(event) {
    event.preventDefault();
    remember("recipes", { prefix: field.read() });
    load();
  }

  place.append(h("form", { onsubmit }, field.elements, h("button", { type: "submit" }, "Refresh")), summary, results);
  load();
}

function summaryOf({ revision, stopped_at }) {
  return h("p", { class: stopped_at ? "warn" : "quiet", role: "status" }, `Scanned at revision ${revision}, at ${clockTime()}.`,
    stopped_at && [" The keys after ", line(stopped_at), " were not read: enter a longer prefix, or use trimaran list."]);
}

function tables(found, write) {
  const keyLink = (key, content) => h("a", { href: fragment("keys", { key: fromBase64(key), revision: found.revision }) }, content);

  function section(title, columns, items, cells) {
    const rows = items.slice(0, found.rows_max).map((item) =>
      row([line(item.name), ...cells(item)], { "data-key": [item.name, item.kind, item.id, item.token, item.key].join(" ") }));
    const caption = items.length > rows.length ? `${title}: the first ${counted(rows.length, "row")}` : title;
    return h("div", { "data-key": title }, rows.length ? table(caption, columns, rows) : h("p", { class: "quiet" }, `${title}: none found.`));
  }

  const blockers = new Map(found.locks.filter(({ blocked_by }) => blocked_by).map(({ name, blocked_by }) => [name, blocked_by]));
  return [
    section("Locks, semaphores and elections", ["Name", "Kind", "Role", "Label", "Lease", ...numbers("Token")], found.locks,
      (claim) => [claim.kind, status(claim.role), line(claim.label), claim.lease, { number: claim.token }]),
    h("div", {}, [...blockers].map(([name, key]) => h("p", { class: "warn" }, line(name), " waits for the older key ", keyLink(key, line(key)), "."))),
    section("Periodic jobs", ["Name", "State", "Started", "Ended", "Next", "Label", "Error"], found.periodic,
      (job) => [status(job.state), ...[job.started, job.ended, job.next].map(time), optional(job.label), optional(job.error, ERROR_BYTES_MAX)]),
    section("Queues", ["Name", "Kind", ...numbers("Ready", "Scheduled", "Running", "Failing", "Dead", "Age (s)")], found.queues,
      (queue) => queueCells(queue, found.stopped_at)),
    section("Failing jobs", ["Queue", "ID", ...numbers("Attempts"), "Last error"], found.failing, (job) => [job.id, ...failureCells(job)]),
    section("Dead letters", ["Queue", "ID", "Value", ...numbers("Attempts"), "Last error", ...(write ? [""] : [])], found.dead_letters,
      (letter) => [letter.id, keyLink(letter.key, line(letter.value, 300)), ...failureCells(letter), ...(write ? [actions(letter)] : [])]),
    found.dead_letters.length && !write
      ? h("p", { class: "quiet" }, "This console is read-only: use ", h("code", {}, "trimaran dead-letter requeue QUEUE ID"), ", or ", h("code", {}, "discard"), ".")
      : null];
}

function queueCells({ name, kind, ready, scheduled, taken, failing, dead, age_s }, stopped_at) {
  // A work queue is asked for its numbers. The others, and the failing jobs, are counted by the scan.
  const atLeast = stopped_at && atob(stopped_at).startsWith(`${atob(name)}/`) ? "≥ " : "";
  const counts = [`${kind === "work" ? "" : atLeast}${count(ready)}`, count(scheduled), count(taken), `${kind === "work" ? atLeast : ""}${count(failing)}`, count(dead)];
  return [kind, ...counts.map((number) => ({ number })), { number: age_s === undefined ? "" : count(age_s) }];
}

/** The row stays until the next scan, so that no other one moves under the pointer. */
function actions({ name, id }) {
  const what = `the dead letter ${id} of ${keyText(fromBase64(name))}`;

  function act(event, verb, outcome) {
    if (!confirm(`${verb} ${what}?`)) return;
    const notice = event.target.parentElement.querySelector(".result");
    guardedChange(notice, verb, what, async () => {
      const { found } = await inMember(verb, { queue: name, id });
      notice.replaceChildren(h("span", { class: found ? "good" : "warn", role: "status" }, found ? `${outcome} Refresh updates the counts.` : "It is no longer a dead letter."));
    });
  }

  return [button("Requeue", (event) => act(event, "Requeue", "Requeued.")),
    button("Discard", (event) => act(event, "Discard", "Discarded."), { class: "danger" }), h("div", { class: "result" })];
}

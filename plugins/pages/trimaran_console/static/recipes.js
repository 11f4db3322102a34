// Locks and jobs: locks and elections, periodic jobs, queues, failing jobs and dead letters. It scans only on request, and never polls.

import { PERMISSION_DENIED, call } from "./api.js";
import { asText, shown, typed, untyped } from "./bytes.js";
import { clockTime, count, counted, h, leaseId, row, table } from "./dom.js";
import { guarded } from "./problem.js";
import { RecipeScan } from "./recipe-scan.js";
import { fragment } from "./route.js";
import { formatTime } from "./times.js";

/** The next time of a schedule that has ended. */
const NEVER_S = Date.UTC(9999, 0) / 1000;
/** A row costs up to two calls. */
const ROWS_MAX = 100;
const ERROR_BYTES_MAX = 2000;
const YEAR_10000_S = 253_402_300_800;
const COLOURS = { holder: "good", succeeded: "good", interrupted: "warn", failed: "bad", damaged: "bad" };

const line = (bytes) => shown(bytes, { line: true, bytes_max: 120 });
const bytesOf = (name) => Uint8Array.from(name, (char) => char.charCodeAt(0));
const named = (name) => line(bytesOf(name));
const keyLink = (key, content) => h("a", { href: fragment("keys", { key: bytesOf(key) }) }, content);
const text = (string) => (string ? line(new TextEncoder().encode(string)) : "");
const time = (second) => (second === null || second >= NEVER_S ? "" : h("time", {}, formatTime(Math.floor(second))));
const status = (word) => h("span", { class: COLOURS[word] }, word);
const numbers = (...names) => names.map((name) => ({ name, number: true }));

export function recipes(place, { signal, show, home, given: { prefix = home } }) {
  const field = h("input", { name: "prefix", value: untyped(prefix), spellcheck: "false", autocomplete: "off" });
  const results = h("div", { class: "recipes" }, h("p", { class: "quiet" }, "Reading the keys…"));
  function onsubmit(event) {
    event.preventDefault();
    show("recipes", { prefix: typed(field.value) });
    document.querySelector("input[name=prefix]").focus();
  }
  place.append(h("form", { onsubmit }, h("label", { class: "wide" }, "Prefix", field), h("button", { type: "submit" }, "Refresh")), results);
  guarded(results, "Scan of this prefix", async () => {
    const found = new RecipeScan(signal);
    await found.read(prefix);
    results.replaceChildren(summary(found), ...await tables(found, await tokenBase(signal)));
  });
}

function summary({ scanned, revision, stoppedAt }) {
  return h("p", { class: stoppedAt ? "warn" : "quiet", role: "status" },
    `Scanned ${counted(scanned, "key")} at revision ${revision}, at ${clockTime()}.`,
    stoppedAt && [" The keys after ", named(stoppedAt), " were not read: enter a longer prefix, or use trimaran list."]);
}

/** A fencing token is this plus its key's create revision. Only trimaran's own calls report it. Null if they are denied. */
async function tokenBase(signal) {
  try {
    const { header } = await call("history/times", {}, { signal });
    return BigInt(header.token_base ?? 0);
  } catch (error) {
    if (error.code === PERMISSION_DENIED) return null;
    throw error;
  }
}

function tables(found, base) {
  const tokenCell = (revision) => ({ number: base === null ? "" : String(base + BigInt(revision)) });
  return Promise.all([
    section("Locks, semaphores and elections", ["Name", "Role", "Label", "Lease", ...numbers("Token")], found.claims,
      async (claim) => [status(await found.holds(claim) ? "holder" : "waiter"),
        line(await found.value(claim.key)), leaseId(claim.lease), tokenCell(claim.token)]),
    blockers(found),
    section("Read-write locks, whose oldest entries hold them", ["Name", ...numbers("Place"), "Lease", ...numbers("Token")],
      found.permits, ({ place, lease, token }) => [{ number: place }, leaseId(lease), tokenCell(token)]),
    section("Periodic jobs", ["Name", "State", "Started", "Ended", "Next", "Label", "Error"], found.periodic,
      async ({ key }) => runCells(await found.value(key), (await found.holder(key)).token)),
    section("Queues", ["Name", "Kind", ...numbers("Ready", "Scheduled", "Running", "Failing", "Dead", "Age (s)")], found.queues, (queue) => {
      const counts = [queue.ready, queue.scheduled, queue.running, queue.failing, queue.dead];
      const atLeast = found.isCut(queue.name) ? "≥ " : "";
      return [queue.kind, ...counts.map((each) => ({ number: `${atLeast}${count(each)}` })), { number: queue.age_s === null ? "" : count(queue.age_s) }];
    }),
    section("Failing jobs", ["Queue", "ID", ...numbers("Attempts"), "Last error"], found.failing,
      async (job) => [job.id, ...failureCells(await found.failure(job, ".failing"))]),
    section("Dead letters", ["Queue", "ID", "Value", ...numbers("Attempts"), "Last error"], found.deadLetters,
      async (letter) => [letter.id, keyLink(letter.key, line(await found.value(letter.key))), ...failureCells(await found.failure(letter))]),
  ]);
}

function failureCells({ attempts = "", error }) {
  return [{ number: String(attempts) }, error ? shown(new TextEncoder().encode(error), { line: true, bytes_max: ERROR_BYTES_MAX }) : ""];
}

/** Explains each line in which even the first entry waits, because there is an older key under its name. */
async function blockers(found) {
  const firsts = [...found.claims.slice(0, ROWS_MAX), ...found.permits.slice(0, ROWS_MAX)].filter(({ place, limit = 1 }) => place === 1 && limit === 1);
  return h("div", {}, await Promise.all(firsts.map(async ({ name, token }) => {
    const holder = await found.holder(name);
    return holder.token < token ? h("p", { class: "warn" }, named(name), " waits for the older key ", keyLink(holder.key, named(holder.key)), ".") : null;
  })));
}

async function section(title, columns, items, cells) {
  const rows = await Promise.all(items.slice(0, ROWS_MAX).map(async (item) => row([named(item.name), ...await cells(item)])));
  if (rows.length === 0) return h("p", { class: "quiet" }, `${title}: none found.`);
  return table(items.length > ROWS_MAX ? `${title}: the first ${ROWS_MAX} of ${count(items.length)} rows` : title, columns, rows);
}

function runCells(record, holderToken) {
  try {
    const { since, next_at, noticed_at, last } = JSON.parse(asText(record));
    const times = [since, next_at, noticed_at === null ? 0 : noticed_at, ...(last ? [last.due_at, last.started_at, last.ended_at ?? 0] : [])];
    if (!times.every((each) => Number.isFinite(each) && Math.abs(each) < YEAR_10000_S)) throw new RangeError("invalid time");
    if (last === null) return [status("new"), "", "", time(next_at), "", ""];
    if (last.label === undefined || last.error === undefined || !Number.isFinite(last.token)) throw new TypeError("invalid run");
    const unfinished = last.token === holderToken ? "running" : "interrupted";
    const state = last.ended_at === null ? unfinished : last.error ? "failed" : "succeeded";
    return [status(state), ...[last.started_at, last.ended_at, next_at].map(time), text(last.label), text(last.error)];
  } catch {
    return [status("damaged"), "", "", "", "", ""];
  }
}

// Watch: changes under a prefix as they happen, newest first. Every change that is not shown is accounted for.

import { call, failed, stream } from "./api.js";
import { equal, fromBase64, shown, shownKey, toBase64 } from "./bytes.js";
import { clockTime, count, counted, h, leaseId, link, row, table } from "./dom.js";
import { lineField } from "./fields.js";
import { bounds } from "./listing.js";
import { pause, poll } from "./polling.js";
import { problem } from "./problem.js";
import { currentRoute, remember, revisionIn } from "./route.js";
import { timesOf } from "./times.js";

const ROWS_MAX = 300;
const AGAIN_MS = 1000;
const TIMES_PAUSE_MS = 250;
const COLUMNS = ["At", { name: "Revision", number: true }, "What", "Key", "Value", "Lease"];

/** The last watch. It outlives its view, so that it continues after another view or a new login. */
let last = null;

class Watch {
  /** When it first failed to begin; null unless it has yet to begin. */
  #failedAt = null;
  hidden = 0;
  /** The cluster that has delivered them. A restore changes its ID. */
  cluster = null;
  /** Not in the table, from which they would scroll away. */
  gaps = h("div", {});
  box = table("Changes, newest first", COLUMNS, []);

  /** `next` is the first revision that has not been delivered; 0n before the start. */
  constructor(prefix, user, show, next = 0n) {
    Object.assign(this, { prefix, user, show, next });
  }

  /** The revision from which a new watch would show the same rows. */
  get first() {
    return BigInt(this.box.querySelector("tbody tr:last-child")?.dataset.revision ?? this.next);
  }

  /** Fill in when the new rows' changes were made. After an outage, the next call does that. */
  async addTimes(signal) {
    const cells = [...this.box.querySelectorAll("time[data-pending]")];
    try {
      const times = await timesOf(cells.map((cell) => cell.closest("tr").dataset.revision), signal);
      cells.forEach((cell, at) => cell.replaceWith(h("time", {}, times[at])));
    } catch (error) {
      if (signal.aborted || error.isOutage || error.needsLogin) return;
      for (const cell of cells) cell.replaceWith(h("span", { class: "quiet", title: error.message }, "unknown"));
    }
  }

  /** Until `signal`, continuing after every outage. Rejects if the member refuses the watch. */
  async follow(notice, signal) {
    while (!signal.aborted) {
      try {
        await this.#receive(notice, signal);
      } catch (error) {
        if (signal.aborted) return;
        if (!error.isOutage) throw error;
        this.#interrupted(notice, ` (${error.message})`);
      }
      await pause(AGAIN_MS, signal);
    }
  }

  /** Returns if the watch must be created again. */
  async #receive(notice, signal) {
    const [key, range_end] = bounds(this.prefix).map(toBase64);
    const create_request = { key, range_end, start_revision: String(this.next), progress_notify: true };
    for await (const message of stream("watch", [{ create_request }], signal)) {
      const afterNewest = BigInt(message.header?.revision ?? 0) + 1n;
      if (message.compact_revision) {
        const oldest = BigInt(message.compact_revision);
        this.#skipTo(oldest, `Any changes from revision ${this.next} to ${oldest - 1n} were compacted before they could be delivered.`);
        return;
      }
      if (message.canceled) throw failed({ message: message.cancel_reason || "the member cancelled the watch" });
      if (message.created && this.#isReplaced(message.header.cluster_id)) {
        this.#skipTo(afterNewest, `The store was restored or replaced, so rows may have been undone, and changes before revision ${afterNewest} may be missing.`);
        return;
      }
      if (message.created && afterNewest < this.next) {
        // A linearizable read tells a restored store from a member that lags.
        const newest = BigInt((await call("kv/range", { key }, { signal })).header.revision);
        if (newest + 1n < this.next) {
          this.#skipTo(newest + 1n, `The store has gone back from revision ${this.next - 1n} to ${newest}, so the newest rows were undone.`);
        }
        return;
      }
      if (message.created) {
        if (this.#failedAt) this.#skipTo(afterNewest, `The watch could not begin at ${clockTime(this.#failedAt)}, so changes before revision ${afterNewest} are missing.`);
        this.#failedAt = null;
        this.next ||= afterNewest;
        notice.replaceChildren(`Watching, from revision ${this.next} on.`);
      } else if (message.events) {
        for (const event of message.events) this.#add(event);
      } else {
        this.next = afterNewest;
      }
    }
    this.#interrupted(notice, "");
  }

  #interrupted(notice, why) {
    if (this.next === 0n) this.#failedAt ??= new Date();
    notice.replaceChildren(this.next ? `The watch was interrupted${why}; it continues where it stopped.`
      : `The watch has not begun${why}; the console keeps retrying.`);
  }

  #isReplaced(cluster) {
    const before = this.cluster ?? cluster;
    this.cluster = cluster;
    return before !== cluster;
  }

  #skipTo(revision, why) {
    this.gaps.append(h("p", { class: "problem", role: "alert" }, why));
    this.next = revision;
  }

  #add({ type, kv }) {
    const key = fromBase64(kv.key);
    const deleted = type === "DELETE";
    const rows = this.box.querySelector("tbody");
    rows.prepend(row([h("time", { "data-pending": true }), { number: kv.mod_revision },
      h("span", { class: deleted ? "bad" : "good" }, deleted ? "delete" : kv.version === "1" ? "create" : "put"),
      link(shownKey(key), () => this.show("keys", { key })),
      deleted ? "" : shown(fromBase64(kv.value), { line: true, bytes_max: 300 }), kv.lease ? leaseId(kv.lease) : ""],
    { "data-revision": kv.mod_revision }));
    this.next = BigInt(kv.mod_revision) + 1n;
    if (rows.children.length > ROWS_MAX) {
      rows.lastChild.remove();
      this.hidden++;
      this.box.querySelector("caption").textContent = `The newest ${count(ROWS_MAX)} changes, without ${counted(this.hidden, "older one")}`;
    }
  }
}

export function forgetWatch() {
  last = null;
}

export function watch(place, { signal, show, user, home, given }) {
  const continues = last?.user === user && (!given.prefix || equal(last.prefix, given.prefix));
  const prefix = lineField("prefix", "Prefix", continues ? last.prefix : given.prefix ?? home, { placeholder: "empty for all keys" });
  const submit = h("button", { type: "submit" }, "Watch");
  const notice = h("p", { class: "quiet", role: "status" }, "Not watching.");
  const changes = h("div", {}, table("Changes, newest first", COLUMNS, []));
  let running = new AbortController();

  function start(watched) {
    last = watched;
    running = new AbortController();
    const { signal: until } = running;
    submit.textContent = "Stop";
    prefix.input.readOnly = true;
    changes.replaceChildren(watched.gaps, watched.box);
    poll(() => watched.addTimes(until), TIMES_PAUSE_MS, until);
    poll(() => updateUrl(watched), AGAIN_MS, until);
    watched.follow(notice, until).catch((error) => {
      if (!error.needsLogin) stop(problem(error, "Watch"));
    });
  }

  /** So that a reload misses nothing. Browsers limit how often a page may do this. */
  function updateUrl({ prefix: watched, first }) {
    // After Back, the URL changes a moment before the view.
    if (currentRoute().view === "watch") remember("watch", { prefix: watched, from: first ? String(first) : null }, { replace: true });
  }

  function stop(words) {
    running.abort();
    last = null;
    submit.textContent = "Watch";
    prefix.input.readOnly = false;
    notice.replaceChildren(words);
    remember("watch", {}, { replace: true });
  }

  function toggle(event) {
    event.preventDefault();
    if (prefix.input.readOnly) stop("Stopped.");
    else start(new Watch(prefix.read(), user, show));
  }

  signal.addEventListener("abort", () => running.abort());
  place.append(h("form", { onsubmit: toggle }, prefix.elements, submit), notice, changes);
  if (continues) start(last);
  else if (given.prefix) start(new Watch(given.prefix, user, show, BigInt(revisionIn(given.from))));
}

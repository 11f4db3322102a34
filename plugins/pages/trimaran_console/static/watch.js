// Watch: changes under a prefix as they happen, newest first. Every change that is not shown is accounted for.

import { call, failed, stream } from "./api.js";
import { equal, fromBase64, shown, toBase64, typed, untyped } from "./bytes.js";
import { clockTime, count, counted, h, leaseId, link, row, table } from "./dom.js";
import { bounds } from "./listing.js";
import { pause } from "./polling.js";
import { problem } from "./problem.js";
import { remember } from "./route.js";

const ROWS_MAX = 300;
const AGAIN_MS = 1000;
const COLUMNS = ["At", { name: "Revision", number: true }, "What", "Key", "Value", "Lease"];

/** The last watch. It outlives its view, so that it continues after Back or a new login. */
let last = null;

class Watch {
  /** The first revision that has not been delivered; 0n before the start. */
  next = 0n;
  hidden = 0;
  /** The cluster that has delivered them. A restore changes its ID. */
  cluster = null;
  /** Not in the table, from which they would scroll away. */
  gaps = h("div", {});
  box = table("Changes, newest first", COLUMNS, []);

  constructor(prefix, user, show) {
    Object.assign(this, { prefix, user, show });
  }

  /** Until `signal`, continuing after every outage. Rejects if the member refuses the watch. */
  async follow(notice, signal) {
    while (!signal.aborted) {
      try {
        await this.#receive(notice, signal);
      } catch (error) {
        if (signal.aborted) return;
        if (!error.isOutage) throw error;
        notice.replaceChildren(`The watch was interrupted (${error.message}); it continues where it stopped.`);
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
        this.next ||= afterNewest;
        notice.replaceChildren(`Watching, from revision ${this.next} on.`);
      } else if (message.events) {
        for (const event of message.events) this.#add(event);
      } else {
        this.next = afterNewest;
      }
    }
    notice.replaceChildren("The watch was interrupted; it continues where it stopped.");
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
    rows.prepend(row([clockTime(), { number: kv.mod_revision },
      h("span", { class: deleted ? "bad" : "good" }, deleted ? "delete" : kv.version === "1" ? "create" : "put"),
      link(shown(key, { line: true, bytes_max: 300 }), () => this.show("keys", { key })),
      deleted ? "" : shown(fromBase64(kv.value), { line: true, bytes_max: 300 }), kv.lease ? leaseId(kv.lease) : ""]));
    this.next = BigInt(kv.mod_revision) + 1n;
    if (rows.children.length > ROWS_MAX) {
      rows.lastChild.remove();
      this.hidden++;
      this.box.querySelector("caption").textContent = `The newest ${count(ROWS_MAX)} changes, without ${counted(this.hidden, "older one")}`;
    }
  }
}

export function watch(place, { signal, show, user, home, given }) {
  const prefix = h("input", {
    name: "prefix", value: untyped(given.prefix ?? home), spellcheck: "false", autocomplete: "off", "aria-describedby": "watch-hint",
  });
  const submit = h("button", { type: "submit" }, "Watch");
  const notice = h("p", { class: "quiet", role: "status" }, "Not watching.");
  const changes = h("div", {}, table("Changes, newest first", COLUMNS, []));
  let running = new AbortController();

  function start(watched) {
    last = watched;
    running = new AbortController();
    submit.textContent = "Stop";
    prefix.readOnly = true;
    changes.replaceChildren(watched.gaps, watched.box);
    remember("watch", { prefix: watched.prefix }, { replace: true });
    watched.follow(notice, running.signal).catch((error) => {
      if (!error.needsLogin) stop(problem(error, "Watch"));
    });
  }

  function stop(words) {
    running.abort();
    last = null;
    submit.textContent = "Watch";
    prefix.readOnly = false;
    notice.replaceChildren(words);
    remember("watch", {}, { replace: true });
  }

  function toggle(event) {
    event.preventDefault();
    if (prefix.readOnly) stop("Stopped.");
    else start(new Watch(typed(prefix.value), user, show));
  }

  signal.addEventListener("abort", () => running.abort());
  place.append(
    h("form", { onsubmit: toggle }, h("label", { class: "wide" }, "Prefix", prefix), submit,
      h("span", { id: "watch-hint", class: "quiet" }, "Empty for all keys; \\xHH for bytes that are not text.")),
    notice, changes);
  if (given.prefix) start(last?.user === user && equal(last.prefix, given.prefix) ? last : new Watch(given.prefix, user, show));
}

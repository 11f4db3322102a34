// One key: its value at a revision, its history, and the difference between any two values.

import { call, change } from "./api.js";
import { fromBase64, shown, toBase64, toHex } from "./bytes.js";
import { diff } from "./diff.js";
import { button, count, counted, h, leaseId, row, table } from "./dom.js";
import { valueEditor } from "./editor.js";
import { History } from "./history.js";
import { guarded, guardedChange } from "./problem.js";
import { revertPanel } from "./revert.js";
import { fragment } from "./route.js";
import { timesOf } from "./times.js";

const ENTRIES = 20;
const FORMS = { text: "text", hex: "hex", base64: "base64" };

/** Fill `place`. `revision` is the one to show, "0" for the newest; `changed(key)` is called after a write, `reverted()` after a revert. */
export function keyPanel(place, key, revision, { signal, write }, changed, reverted) {
  const revert = () => revertPanel(place, { key, isPrefix: false }, revision, { signal, write }, reverted);
  const current = h("div", {}, h("p", { class: "quiet" }, "Reading…"));
  const past = h("div", {});
  const href = fragment("keys", { key, revision: revision === "0" ? null : revision });
  place.replaceChildren(h("h3", { class: "key" }, h("a", { href }, shown(key, { line: true, bytes_max: 2000 }))),
    current, past);

  guarded(current, "Key", async () => {
    const response = await call("kv/range", { key: toBase64(key), revision }, { signal });
    const kv = response.kvs?.[0];
    current.replaceChildren(...(kv ? valueOf(kv) : [h("p", { class: "quiet" }, "There is no such key at this revision.")]),
      ...(write && revision === "0" ? writing(key, kv, changed) : []),
      revision === "0" ? "" : h("p", {}, button("Revert this key…", revert)));
    await guarded(past, "History", () => historyOf(past, new History(key, response.header.revision), signal));
  });
}

function valueOf(kv) {
  const value = fromBase64(kv.value);
  const box = h("div", { class: "value", tabindex: "0", "aria-label": "Value" }, shown(value));
  const form = h("select", { onchange: () => box.replaceChildren(as(form.value, value)), "aria-label": "Show the value" },
    Object.entries(FORMS).map(([name, words]) => h("option", { value: name }, words)));
  return [
    facts({
      "Created at": count(kv.create_revision), "Changed at": count(kv.mod_revision), Version: count(kv.version),
      Lease: kv.lease ? leaseId(kv.lease) : "none", Size: counted(value.length, "byte"),
    }),
    h("div", { class: "bar" }, h("label", {}, "Value", form)), box];
}

function as(form, value) {
  if (form === "text") return shown(value);
  const part = value.subarray(0, 65536);
  return h("span", { class: "bytes" }, form === "hex" ? toHex(part) : toBase64(part),
    part.length < value.length ? h("span", { class: "escape" }, ` … of ${value.length} bytes`) : "");
}

function facts(named) {
  return h("dl", {}, Object.entries(named).flatMap(([name, value]) => [h("dt", {}, name), h("dd", {}, value)]));
}

async function historyOf(place, history, signal) {
  const difference = h("div", { class: "difference" });
  let from = 1;
  let to = 0;

  async function more() {
    await history.back(ENTRIES, signal);
    const { entries } = history;
    if (entries.length === 0) {
      place.replaceChildren(h("h3", {}, "History"), h("p", { class: "quiet" }, "No history is available."));
      return;
    }
    const added = entries.filter(({ time }) => time === undefined);
    (await timesOf(added.map(({ revision }) => revision), signal)).forEach((time, at) => { added[at].time = time; });
    from = Math.min(from, entries.length - 1);
    place.replaceChildren(h("h3", {}, "History"),
      table(`${counted(entries.length, "change")}${history.more ? " so far" : ""}`,
        ["From", "To", { name: "Revision", number: true }, "Time", "What", { name: "Version", number: true }, "Value"],
        entries.map(entryRow)),
      h("div", { class: "bar" }, history.more ? button("Older", () => guarded(difference, "History", more)) : ""),
      difference);
    compare();
  }

  function entryRow(entry, at) {
    const pick = (name, chosen, choose) => h("input", {
      type: "radio", name, checked: chosen === at, "aria-label": `${name} revision ${entry.revision}`,
      onchange: () => { choose(); compare(); },
    });
    return row([pick("from", from, () => { from = at; }), pick("to", to, () => { to = at; }),
      { number: count(entry.revision) }, h("time", {}, entry.time),
      h("span", { class: entry.deleted ? "bad" : null }, entry.deleted ? "delete" : entry.version === "1" ? "create" : "put"),
      { number: entry.deleted ? "" : count(entry.version) },
      entry.deleted ? "" : shown(entry.value, { line: true, bytes_max: 120 })], { "data-revision": entry.revision });
  }

  function compare() {
    const { entries } = history;
    difference.replaceChildren(
      h("h3", {}, `Difference from revision ${entries[from].revision} to ${entries[to].revision}`),
      diff(entries[from].value, entries[to].value));
  }

  await more();
}

/** The controls for changes; only shown if the console may write. */
function writing(key, kv, changed) {
  const editor = valueEditor("value", "New value", fromBase64(kv?.value));
  const notice = h("div", {});
  const name = toBase64(key);

  /** Write only if the key still is as `seen`, so that no unseen value is overwritten. `value` is null to delete it. */
  async function commit(value, seen) {
    await guardedChange(notice, value ? "Put" : "Delete", shown(key, { line: true }), async () => {
      const { succeeded, responses } = await change("kv/txn", {
        compare: [{ key: name, target: "MOD", result: "EQUAL", mod_revision: seen?.mod_revision ?? "0" }],
        success: [value ? { request_put: { key: name, value: toBase64(value), lease: seen?.lease ?? "0" } }
          : { request_delete_range: { key: name } }],
        failure: [{ request_range: { key: name } }],
      });
      if (succeeded) changed(key);
      else notice.replaceChildren(conflict(value, responses[0].response_range.kvs?.[0]));
    });
  }

  function conflict(value, newer) {
    const theirs = fromBase64(newer?.value);
    const again = () => commit(value && editor.read(), newer);
    return h("div", { class: "problem", role: "alert" },
      h("p", {}, "The key has changed since it was read, so nothing was written. ", newer ? "Its value is now:" : "It has been deleted."),
      newer && h("div", { class: "value", tabindex: "0", "aria-label": "Newer value" }, shown(theirs)),
      newer && value && [h("p", {}, "Your draft would change it like this:"), diff(theirs, value)],
      h("p", {}, button(value ? "Write my draft anyway" : "Remove it anyway", again, { class: "danger" })));
  }

  function put(event) {
    event.preventDefault();
    commit(editor.read(), kv);
  }

  function remove() {
    if (confirm("Delete this key?")) commit(null, kv);
  }

  return [h("details", {}, h("summary", {}, "Change"),
    h("form", { onsubmit: put }, editor.elements,
      h("button", { type: "submit" }, "Put"), kv ? button("Delete", remove, { class: "danger" }) : ""),
    notice)];
}

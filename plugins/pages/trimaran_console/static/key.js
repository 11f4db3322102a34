// One key: its value at a revision, its history up to that, and the difference between any two values.

import { call } from "./api.js";
import { fromBase64, shown, shownKey, toBase64, toHex } from "./bytes.js";
import { diff } from "./diff.js";
import { button, count, counted, download, h, leaseId, row, table } from "./dom.js";
import { keyEditor } from "./editor.js";
import { History } from "./history.js";
import { guarded } from "./problem.js";
import { checkRevision } from "./revision-bar.js";
import { fragment } from "./route.js";
import { timesOf } from "./times.js";

const ENTRIES = 20;
const FORMS = { text: "text", hex: "hex", base64: "base64" };

/**
 * Fill `place` until `signal`. Returns `load(revision, signal)`, which reads the key, and can be repeated.
 * `past` is the revision that the user has gone back to, or null. `changed()` follows a write, and `revert()` opens a revert.
 */
export function keyPanel(place, key, past, { signal, write }, { changed, revert }) {
  const current = h("div", {}, h("p", { class: "quiet" }, "Reading…"));
  const action = h("div", {});
  const history = h("div", {});
  const editor = write && !past ? keyEditor(key, signal, changed) : null;
  const control = past ? h("p", {}, button("Revert this key…", revert)) : editor?.element;
  const form = h("select", { "aria-label": "Show the value" }, Object.entries(FORMS).map(([name, words]) => h("option", { value: name }, words)));
  const href = fragment("keys", { key, revision: past });
  place.replaceChildren(h("h3", { class: "key" }, h("a", { href }, shownKey(key))), current, action, history);

  /** The mod revision of the value that is shown with its history. */
  let drawn = null;
  let drawing = new AbortController();

  function clear() {
    drawn = null;
    drawing.abort();
    drawing = new AbortController();
    history.replaceChildren();
  }

  return (revision, stop) => guarded(current, "Key", async () => {
    const { kvs: [kv] = [], header } = await read(key, revision, stop).catch((error) => {
      if (error.name !== "AbortError") clear();
      throw error;
    });
    editor?.show(kv);
    if (kv && kv.mod_revision === drawn) return; // so that a selection, and the choice of a difference, stay
    clear();
    current.replaceChildren(...(kv ? valueOf(kv, form) : [h("p", { class: "quiet" }, "There is no such key at this revision.")]));
    if (control && !control.isConnected) action.append(control);
    const changes = new History(key, revision === "0" ? header.revision : revision);
    await guarded(history, "History", async () => {
      await historyOf(history, changes, stop, AbortSignal.any([signal, drawing.signal]));
      drawn = kv?.mod_revision;
    });
  });
}

async function read(key, revision, signal) {
  checkRevision(revision);
  return call("kv/range", { key: toBase64(key), revision }, { signal });
}

function valueOf(kv, form) {
  const value = fromBase64(kv.value);
  const box = h("div", { class: "value", tabindex: "0", "aria-label": "Value" }, as(form.value, value));
  form.onchange = () => box.replaceChildren(as(form.value, value));
  const save = () => download(`value-revision-${kv.mod_revision}`, [value], "application/octet-stream");
  return [
    facts({
      "Created at": count(kv.create_revision), "Changed at": count(kv.mod_revision), Version: count(kv.version),
      Lease: kv.lease ? leaseId(kv.lease) : "none", Size: counted(value.length, "byte"),
    }),
    h("div", { class: "bar" }, h("label", {}, "Value", form), button("Download", save)), box];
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

/** `loading` ends the first read, and `shownUntil` those of older pages. */
async function historyOf(place, history, loading, shownUntil) {
  const difference = h("div", { class: "difference" });
  let from = 1;
  let to = 0;

  async function more(signal) {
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
      h("div", { class: "bar" }, history.more ? button("Older", () => guarded(difference, "History", () => more(shownUntil))) : ""),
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
    const [older, newer] = [history.entries[from], history.entries[to]];
    if (older === newer) {
      difference.replaceChildren(history.entries.length > 1 ? h("p", { class: "quiet" }, "Choose two different revisions to compare.") : "");
      return;
    }
    const absences = [older, newer].filter(({ deleted }) => deleted).map(({ revision }) => h("p", {}, `The key was deleted at revision ${revision}.`));
    const hasContent = older.value.length > 0 || newer.value.length > 0;
    difference.replaceChildren(h("h3", {}, `Difference from revision ${older.revision} to ${newer.revision}`),
      ...absences, hasContent || absences.length === 0 ? diff(older.value, newer.value) : "");
  }

  await more(loading);
}

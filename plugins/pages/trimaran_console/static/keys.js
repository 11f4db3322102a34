// Keys: browse by prefix or search, at any revision or time that is kept. The URL holds the prefix, search, key and revision.

import { asText, equal, shown, typed, untyped } from "./bytes.js";
import { createForm } from "./create.js";
import { button, count, counted, h, leaseId, link, row, table } from "./dom.js";
import { exportKeys } from "./export.js";
import { oldestRevision } from "./history.js";
import { keyPanel } from "./key.js";
import { bounds, page } from "./listing.js";
import { guarded } from "./problem.js";
import { revertPanel } from "./revert.js";
import { remember } from "./route.js";
import { searchPage } from "./search.js";
import { revisionAt, timesOf } from "./times.js";

const SETTLE_MS = 120;
const EMPTY = new Uint8Array();

export function keys(place, context) {
  const { signal, given, write, home } = context;
  let selected = given.key?.length ? given.key : null;
  let prefix = given.prefix ?? defaultPrefix();
  let query = { needle: given.search ?? EMPTY, inValues: "values" in given };
  let starts = [null];
  /** The revision to show: "0" for the newest. On later pages, the revision of the first page. */
  let revision = asText(given.revision ?? EMPTY)?.match(/^[1-9]\d*$/)?.[0] ?? "0";
  let pinned = "0";
  let loading = new AbortController();
  let timer = 0;

  const input = h("input", { name: "prefix", spellcheck: "false", autocomplete: "off", "aria-describedby": "prefix-hint" });
  const search = h("input", { type: "search", name: "search", spellcheck: "false", autocomplete: "off", value: untyped(query.needle) });
  const inValues = h("input", { type: "checkbox", name: "values", checked: query.inValues, onchange: () => submit() });
  const folders = h("input", { type: "checkbox", name: "folders", checked: true, onchange: () => restart() });
  const up = button("Up", () => open(parent(prefix)));
  const slider = h("input", { type: "range", name: "revision", min: 1, max: 1, value: 1, "aria-label": "Revision" });
  const number = h("input", { type: "number", name: "revision-number", min: 1, "aria-label": "Revision, as a number" });
  const now = button("Now", () => look("0"), { disabled: revision === "0" });
  const seen = h("span", { class: "quiet", role: "status", id: "seen" });
  const time = h("input", { name: "time", required: true, spellcheck: "false", autocomplete: "off", placeholder: "10m, or 2026-03-14 09:26" });
  const made = h("span", { class: "quiet", id: "made" });
  const timeNotice = h("div", { id: "time-notice" });
  const reverting = button("Revert this prefix…", revert, { disabled: revision === "0" });
  const exporting = button("Export", download);
  const exported = h("div", { role: "status", id: "exported" });
  const list = h("div", {});
  const panel = h("div", { class: "panel" }, h("p", { class: "quiet" }, "Choose a key."));

  /** For the whole view, and for the current load. */
  function until() {
    loading.abort();
    loading = new AbortController();
    return loading.signal;
  }
  signal.addEventListener("abort", () => {
    loading.abort();
    clearTimeout(timer);
  });

  function defaultPrefix() {
    return selected ? parent(selected) : home;
  }

  function updateUrl(options) {
    const searching = query.needle.length > 0;
    remember("keys", {
      key: selected, prefix: equal(prefix, defaultPrefix()) ? null : prefix, search: searching ? query.needle : null,
      values: searching && query.inValues ? "1" : null, revision: revision === "0" ? null : revision,
    }, options);
  }

  function restart() {
    starts = [null];
    pinned = revision;
    load();
  }

  function open(bytes) {
    prefix = bytes;
    input.value = untyped(bytes);
    updateUrl();
    restart();
    if (!panel.querySelector("#revert [role=status]")) closeRevert(); // one that has begun keeps its progress and outcome
  }

  /** Every action applies to what the fields show, even if they were not submitted. Returns whether they had changed. */
  function readFields() {
    const before = [prefix, query.needle];
    prefix = typed(input.value);
    query = { needle: typed(search.value), inValues: inValues.checked };
    return !(equal(before[0], prefix) && equal(before[1], query.needle));
  }

  function submit() {
    readFields();
    open(prefix);
  }

  async function download() {
    if (readFields()) open(prefix);
    exporting.disabled = true;
    exported.replaceChildren("Exporting…");
    await guarded(exported, "Export", async () => {
      exported.replaceChildren(`Exported ${counted(await exportKeys(prefix, pinned, query, signal), "key")}.`);
    });
    exporting.disabled = false;
  }

  function create() {
    newPanel();
    createForm(panel, prefix, (key) => {
      if (signal.aborted) return;
      selected = key;
      look("0", { replace: false });
    });
  }

  function look(at, { replace = true } = {}) {
    revision = at;
    readFields();
    now.disabled = reverting.disabled = at === "0";
    timeNotice.replaceChildren();
    updateUrl({ replace });
    restart();
    if (selected) select(selected);
    else closeRevert();
  }

  async function lookAtTime(event) {
    event.preventDefault();
    await guarded(timeNotice, "Time", async () => {
      const found = await revisionAt(time.value, signal);
      number.value = ""; // the slider's range is loaded again
      look(found.revision, { replace: false });
      if (found.warning) timeNotice.append(h("p", { class: "problem", role: "alert" }, found.warning));
    });
  }

  function revert() {
    if (readFields()) open(prefix);
    revertPanel(panel, { key: prefix, isPrefix: true }, revision, { ...context, signal: newPanel() }, reverted);
  }

  /** A preview for another revision or prefix than the one that is shown would mislead. */
  function closeRevert() {
    if (!panel.querySelector("#revert")) return;
    newPanel();
    panel.replaceChildren(h("p", { class: "quiet" }, "Choose a key."));
  }

  /** The list returns to the present, and the panel keeps the outcome. */
  function reverted() {
    revision = "0";
    now.disabled = reverting.disabled = true;
    updateUrl();
    restart();
  }

  /** While the slider is being dragged, load only the revision where it stops. */
  function slide(at) {
    clearTimeout(timer);
    number.value = at;
    seen.textContent = `as of revision ${count(at)}`;
    timer = setTimeout(() => look(at), SETTLE_MS);
  }

  async function load() {
    const stop = until();
    up.disabled = prefix.length === 0;
    await guarded(list, "Keys", async () => {
      const got = await (query.needle.length
        ? searchPage(prefix, starts.at(-1), pinned, query, stop)
        : page(prefix, starts.at(-1), pinned, folders.checked, stop));
      pinned = got.revision;
      show(got);
      if (revision === "0") await span(got.revision, stop);
      else if (!number.value) await span((await page(prefix, null, "0", false, stop)).revision, stop);
      const [when] = revision === "0" ? [] : await timesOf([revision], stop);
      made.textContent = when ? `made at ${when}` : "";
    });
  }

  /** The slider's range: the oldest and the newest readable revision. */
  async function span(newest, stop) {
    const oldest = await oldestRevision(prefix.length ? prefix : bounds(prefix)[0], stop).catch((error) => {
      if (error.name === "AbortError") throw error;
      return 1n; // a user who may not watch may still read; a compacted revision fails anyway
    });
    const value = revision === "0" ? newest : revision;
    for (const control of [slider, number]) Object.assign(control, { min: String(oldest), max: newest, value });
    slider.disabled = number.disabled = BigInt(newest) <= oldest;
  }

  function show({ entries, next, revision: read, total, scanned }) {
    const then = revision !== "0";
    seen.textContent = then ? `as of revision ${count(read)}` : `now, at revision ${count(read)}`;
    const keyed = starts.length > 1 ? "from here on" : "in total";
    const caption = scanned === undefined ? `${counted(total, "key")} ${keyed}`
      : `${counted(entries.length, "result")} in ${counted(scanned, "key")}${next ? "; Next continues the search" : ""}`;
    list.replaceChildren(
      table(caption,
        ["Key", { name: "Version", number: true }, { name: "Changed at", number: true }, "Lease"], entries.map(entryRow)),
      starts.length > 1 || next ? h("div", { class: "bar" },
        button("Previous", () => { starts.pop(); load(); }, { disabled: starts.length === 1 }),
        button("Next", () => { starts.push(next); load(); }, { disabled: !next }),
        h("span", { class: "quiet" }, `page ${starts.length}`)) : "");
  }

  function entryRow({ folder, key, kv }) {
    if (folder) {
      return row([link([shown(folder, { line: true, bytes_max: 300 }), " …"], () => open(folder)), "", "", ""],
        { class: "folder" });
    }
    const chosen = selected !== null && equal(key, selected);
    const line = row([link(shown(key, { line: true, bytes_max: 300 }), () => choose(key)), { number: count(kv.version) },
      { number: count(kv.mod_revision) }, kv.lease ? leaseId(kv.lease) : ""], { class: chosen ? "marked" : null });
    return Object.assign(line, { key });
  }

  let reading = new AbortController();
  /** Stops what the panel is doing; returns the signal for its next content. */
  function newPanel() {
    reading.abort();
    reading = new AbortController();
    return reading.signal;
  }

  function choose(key) {
    select(key);
    updateUrl();
    panel.scrollIntoView({ block: "nearest" });
  }

  /** Stay on the same page of the list. */
  function changed(key) {
    pinned = revision;
    load();
    if (equal(key, selected)) select(key);
  }

  function select(key) {
    selected = key;
    for (const each of list.querySelectorAll("tr")) each.classList.toggle("marked", each.key !== undefined && equal(each.key, key));
    keyPanel(panel, key, revision, { ...context, signal: newPanel() }, changed, reverted);
  }
  signal.addEventListener("abort", () => reading.abort());

  slider.addEventListener("input", () => slide(slider.value));
  number.addEventListener("change", () => {
    if (number.validity.valid && number.value) {
      slider.value = number.value;
      slide(number.value);
    }
  });
  input.value = untyped(prefix);
  place.append(
    h("form", { onsubmit: (event) => { event.preventDefault(); submit(); } },
      h("label", { class: "wide" }, "Prefix", input), h("label", { class: "wide" }, "Search", search),
      h("label", {}, inValues, "In values too"), h("button", { type: "submit" }, "Show")),
    h("div", { class: "bar" }, up, h("label", {}, folders, "Folders"), write ? button("New key", create) : null, exporting, exported,
      h("span", { id: "prefix-hint", class: "quiet" }, "Type \\xHH for bytes that are not text.")),
    h("div", { class: "bar", role: "group", "aria-label": "Revision" }, h("span", {}, "Revision"), slider, number, now, seen, made),
    h("div", { class: "bar" },
      h("form", { onsubmit: lookAtTime }, h("label", {}, "Time", time), h("button", { type: "submit" }, "Go")), reverting),
    timeNotice,
    h("div", { class: "split" }, list, panel));
  restart();
  if (selected) select(selected);
}

/** The prefix without its last part, up to the previous "/". */
function parent(prefix) {
  return prefix.slice(0, prefix.subarray(0, -1).lastIndexOf(0x2f) + 1);
}

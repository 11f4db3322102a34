// Keys: a browser by prefix, with a slider over revisions that shows earlier states of the store.

import { equal, shown, typed, untyped } from "./bytes.js";
import { button, count, h, hex, link, row, table } from "./dom.js";
import { oldestRevision } from "./history.js";
import { keyPanel } from "./key.js";
import { bounds, page } from "./listing.js";
import { guarded } from "./problem.js";

const SETTLE_MS = 120;

export function keys(place, context) {
  const { signal, given } = context;
  let prefix = given.prefix ?? new Uint8Array();
  let starts = [null];
  /** The revision to show: "0" for the newest. On later pages, the revision of the first page. */
  let revision = "0";
  let pinned = "0";
  let selected = given.key ?? null;
  let loading = new AbortController();
  let timer = 0;

  const input = h("input", { name: "prefix", spellcheck: "false", autocomplete: "off", "aria-describedby": "prefix-hint" });
  const folders = h("input", { type: "checkbox", name: "folders", checked: true, onchange: () => restart() });
  const up = button("Up", () => open(parent(prefix)));
  const slider = h("input", { type: "range", name: "revision", min: 1, max: 1, value: 1, "aria-label": "Revision" });
  const number = h("input", { type: "number", name: "revision-number", min: 1, "aria-label": "Revision, as a number" });
  const now = button("Now", () => look("0"), { disabled: true });
  const seen = h("span", { class: "quiet", role: "status", id: "seen" });
  const list = h("div", {});
  const panel = h("div", { class: "panel" }, h("p", { class: "quiet" }, "Choose a key."));

  /** For the whole view, and for the current load. */
  function until() {
    loading.abort();
    loading = new AbortController();
    return loading.signal;
  }
  signal.addEventListener("abort", () => loading.abort());

  function restart() {
    starts = [null];
    pinned = revision;
    load();
  }

  function open(bytes) {
    prefix = bytes;
    input.value = untyped(bytes);
    restart();
  }

  function look(at) {
    revision = at;
    now.disabled = at === "0";
    restart();
    if (selected) select(selected);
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
      const got = await page(prefix, starts.at(-1), pinned, folders.checked, stop);
      pinned = got.revision;
      show(got);
      if (revision === "0") await span(got.revision, stop);
    });
  }

  /** The slider's range: the oldest and the newest readable revision. */
  async function span(newest, stop) {
    const oldest = await oldestRevision(prefix.length ? prefix : bounds(prefix)[0], stop).catch((error) => {
      if (error.name === "AbortError") throw error;
      return 1n; // a user who may not watch may still read; a compacted revision fails anyway
    });
    Object.assign(slider, { min: String(oldest), max: newest, value: newest });
    Object.assign(number, { min: String(oldest), max: newest, value: newest });
    slider.disabled = number.disabled = BigInt(newest) <= oldest;
  }

  function show({ entries, next, revision: read, total }) {
    const then = revision !== "0";
    seen.textContent = then ? `as of revision ${count(read)}` : `now, at revision ${count(read)}`;
    const keyed = starts.length > 1 ? "from here on" : "in total";
    list.replaceChildren(
      table(`${count(total)} keys ${keyed}`,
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
    const made = row([link(shown(key, { line: true, bytes_max: 300 }), () => select(key)), { number: count(kv.version) },
      { number: count(kv.mod_revision) }, kv.lease ? hex(kv.lease) : ""], { class: chosen ? "marked" : null });
    return Object.assign(made, { key });
  }

  let reading = new AbortController();
  function select(key) {
    selected = key;
    for (const each of list.querySelectorAll("tr")) each.classList.toggle("marked", each.key !== undefined && equal(each.key, key));
    reading.abort();
    reading = new AbortController();
    keyPanel(panel, key, revision, { ...context, signal: reading.signal }, () => { load(); select(key); });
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
    h("form", { onsubmit: (event) => { event.preventDefault(); open(typed(input.value)); } },
      h("label", { class: "wide" }, "Prefix", input), h("button", { type: "submit" }, "Show"), up,
      h("label", {}, folders, "Folders"),
      h("span", { id: "prefix-hint", class: "quiet" }, "\\xHH for bytes that are not text")),
    h("div", { class: "bar", role: "group", "aria-label": "Revision" }, h("span", {}, "Revision"), slider, number, now, seen),
    h("div", { class: "split" }, list, panel));
  restart();
  if (selected) select(selected);
}

/** The prefix without its last part, up to the previous "/". */
function parent(prefix) {
  const at = prefix.lastIndexOf(0x2f, prefix.length - 2);
  return prefix.slice(0, at + 1);
}

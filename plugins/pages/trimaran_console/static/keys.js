// Keys: browse by prefix or search, at any revision or time that is kept. The URL holds the prefix, search, key and revision.
//
// Invariants: each load reads the list and the key's panel at one revision. An action applies to what the fields show, even if
// they were not submitted.

import { equal, shownKey, toBase64 } from "./bytes.js";
import { createForm } from "./create.js";
import { button, count, counted, h, leaseId, link, row, table } from "./dom.js";
import { mayLeaveDraft } from "./drafts.js";
import { exportKeys } from "./export.js";
import { lineField } from "./fields.js";
import { keyPanel } from "./key.js";
import { bounds, page } from "./listing.js";
import { guarded, problem, refusal } from "./problem.js";
import { refresh } from "./refresh.js";
import { revertPanel } from "./revert.js";
import { RevisionBar, checkRevision } from "./revision-bar.js";
import { remember, revisionIn } from "./route.js";
import { searchPage } from "./search.js";

const EMPTY = new Uint8Array();

export function keys(place, context) {
  const { signal, given, write, home } = context;
  let selected = given.key?.length ? given.key : null;
  let prefix = given.prefix ?? defaultPrefix();
  let query = { needle: given.search ?? EMPTY, inValues: "values" in given };
  /** The first key of each page so far. */
  let starts = [null];
  /** The revision of the list that is shown; null if there is none. */
  let listedAt = null;
  /** Reads the panel's key; null while the panel has something else. */
  let loadPanel = null;
  let loading = new AbortController();
  let panelUse = new AbortController();

  const prefixField = lineField("prefix", "Prefix", prefix);
  const searchField = lineField("search", "Search", query.needle, { type: "search" });
  const inValues = h("input", { type: "checkbox", name: "values", checked: query.inValues, onchange: () => go() });
  const folders = h("input", { type: "checkbox", name: "folders", checked: true, onchange: () => go() });
  const up = button("Up", () => open(parent(prefixField.read())));
  const bar = new RevisionBar(revisionIn(given.revision), signal, (revision, options) => go(revision, { replace: true, ...options }));
  const reverting = button("Revert this prefix…", () => revert(true));
  const exporting = button("Export", download);
  const exported = h("div", { role: "status", id: "exported" });
  const list = h("div", { tabindex: "-1" });
  const panel = h("div", { class: "panel" });

  function defaultPrefix() {
    return selected ? parent(selected) : home;
  }

  function updateUrl(options) {
    const searching = query.needle.length > 0;
    remember("keys", {
      key: selected, prefix: equal(prefix, defaultPrefix()) ? null : prefix, search: searching ? query.needle : null,
      values: searching && query.inValues ? "1" : null, revision: bar.revision === "0" ? null : bar.revision,
    }, options);
  }

  // -- loading

  function areFieldsLoaded() {
    return equal(prefix, prefixField.read()) && equal(query.needle, searchField.read()) && bar.wanted === bar.revision;
  }

  /** Load the first page of what the fields show. Resolves to false if the user keeps a draft instead. */
  async function go(revision = bar.wanted, options = {}) {
    const isAnotherRevision = revision !== bar.revision;
    if (isAnotherRevision && !mayLeaveDraft()) {
      bar.set(bar.revision);
      return false;
    }
    prefix = prefixField.read();
    query = { needle: searchField.read(), inValues: inValues.checked };
    bar.set(revision);
    // A preview for another prefix would mislead. A revert that has begun keeps its outcome.
    const hasPreview = panel.querySelector("#revert") && !panel.querySelector("#revert [role=status]");
    if (isAnotherRevision || hasPreview) showSelected();
    starts = [null];
    updateUrl(options);
    await load();
    return true;
  }

  function open(bytes) {
    prefixField.show(bytes);
    list.focus({ preventScroll: true }); // the button that had the focus goes with its folder
    go();
  }

  async function load() {
    loading.abort();
    loading = new AbortController();
    const stop = AbortSignal.any([signal, loading.signal]);
    up.disabled = prefix.length === 0;
    reverting.disabled = bar.revision === "0";
    listedAt = null;
    await guarded(list, "Keys", async () => {
      bar.clear();
      checkRevision(bar.revision);
      const got = await (query.needle.length
        ? searchPage(prefix, starts.at(-1), bar.revision, query, stop)
        : page(prefix, starts.at(-1), bar.revision, folders.checked, stop));
      listedAt = got.revision;
      showList(got);
    });
    if (stop.aborted) return;
    // A user may be allowed to read the key, but not its prefix.
    loadPanel?.(listedAt ?? bar.revision, AbortSignal.any([stop, panelUse.signal]));
    if (listedAt) guarded(list, "Keys", () => bar.show(listedAt, bounds(prefix)[0], stop));
  }

  // -- the list

  function showList({ entries, next, total, scanned }) {
    const keyed = starts.length > 1 ? "from here on" : "in total";
    const caption = scanned === undefined ? `${counted(total, "key")} ${keyed}`
      : `${counted(entries.length, "result")} in ${counted(scanned, "key")}${next ? "; Next continues the search" : ""}`;
    refresh(list,
      table(caption,
        ["Key", { name: "Version", number: true }, { name: "Changed at", number: true }, "Lease"], entries.map(entryRow)),
      starts.length > 1 || next ? h("div", { class: "bar" },
        button("Previous", () => turn(starts.slice(0, -1)), { disabled: starts.length === 1 }),
        button("Next", () => turn([...starts, next]), { disabled: !next }),
        h("span", { class: "quiet" }, `page ${starts.length}`)) : null);
  }

  function turn(pages) {
    starts = pages;
    load();
  }

  function entryRow({ folder, key, kv }) {
    if (folder) {
      return row([link([shownKey(folder), " …"], () => open(folder)), "", "", ""], { class: "folder", "data-key": `${toBase64(folder)}…` });
    }
    const isChosen = selected !== null && equal(key, selected);
    return row([link(shownKey(key), () => choose(key)), { number: count(kv.version) }, { number: count(kv.mod_revision) },
      kv.lease ? leaseId(kv.lease) : ""], { class: isChosen ? "marked" : null, "data-key": kv.key });
  }

  // -- the panel

  /** Stops what the panel is doing; returns the context for its next content. */
  function newPanel() {
    panelUse.abort();
    panelUse = new AbortController();
    loadPanel = null;
    return { ...context, signal: AbortSignal.any([signal, panelUse.signal]) };
  }

  /** `loadPanel` then fills it. */
  function showSelected() {
    const its = newPanel();
    const past = bar.revision === "0" ? null : bar.revision;
    if (selected) loadPanel = keyPanel(panel, selected, past, its, { changed: load, revert: () => revert(false) });
    else panel.replaceChildren(h("p", { class: "quiet" }, "Choose a key."));
  }

  function choose(key) {
    if (loadPanel && equal(key, selected)) {
      load();
    } else if (mayLeaveDraft()) {
      selected = key;
      showSelected();
      updateUrl();
      for (const each of list.querySelectorAll("tbody tr")) each.classList.toggle("marked", each.dataset.key === toBase64(key));
      if (listedAt) loadPanel(listedAt, AbortSignal.any([signal, loading.signal, panelUse.signal])); // otherwise a load is under way
    }
    panel.scrollIntoView({ block: "nearest" });
  }

  // -- actions

  async function download() {
    if ((!areFieldsLoaded() || !listedAt) && !await go()) return;
    if (!listedAt) return; // the list has the reason
    exporting.disabled = true;
    exported.replaceChildren("Exporting…");
    await guarded(exported, "Export", async () => {
      exported.replaceChildren(`Exported ${counted(await exportKeys(prefix, listedAt, query, signal), "key")}.`);
    });
    exporting.disabled = false;
  }

  function create() {
    if (!mayLeaveDraft()) return;
    createForm(panel, prefixField.read(), newPanel().signal, (key, revision) => {
      selected = key;
      bar.set("0");
      showSelected();
      panel.firstChild.after(h("p", { class: "good", role: "status" }, `Created at revision ${count(revision)}.`));
      go();
    });
  }

  async function revert(isPrefix) {
    if (!mayLeaveDraft()) return; // of a new key
    newPanel();
    if (!areFieldsLoaded()) go();
    const its = newPanel();
    if (isPrefix && query.needle.length) {
      panel.replaceChildren(problem(refusal("a revert cannot be limited to the results of a search",
        "Clear the search to revert the whole prefix, or open a key to revert only that."), "Revert"));
      return;
    }
    await guarded(panel, "Revert", () => {
      checkRevision(bar.revision);
      revertPanel(panel, { key: isPrefix ? prefix : selected, isPrefix }, bar.revision, its, reverted);
    });
  }

  /** The list returns to the present, and the panel keeps the outcome. */
  function reverted() {
    bar.set("0");
    updateUrl();
    turn([null]);
  }

  place.append(
    h("form", { onsubmit: (event) => { event.preventDefault(); go(); } },
      prefixField.elements, searchField.elements, h("label", {}, inValues, "In values too"), h("button", { type: "submit" }, "Show")),
    h("div", { class: "bar" }, up, h("label", {}, folders, "Folders"), write ? button("New key", create) : null, exporting, exported),
    ...bar.elements(reverting),
    h("div", { class: "split" }, list, panel));
  showSelected();
  load();
}

/** The prefix without its last part, up to the previous "/". */
function parent(prefix) {
  return prefix.slice(0, prefix.subarray(0, -1).lastIndexOf(0x2f) + 1);
}

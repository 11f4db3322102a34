// The revision bar: a slider, a number and a time, which choose the revision of the keys view.

import { call } from "./api.js";
import { toBase64 } from "./bytes.js";
import { button, count, h } from "./dom.js";
import { oldestRevision } from "./history.js";
import { guarded, refusal } from "./problem.js";
import { revisionAt, timesOf } from "./times.js";

const SETTLE_MS = 120;

export function checkRevision(revision) {
  if (!/^(0|[1-9]\d{0,17})$/.test(revision)) throw refusal("that is not a revision", "Type a whole number from 1 on, or choose Now.");
}

/** `revision` is the view's, or "0" for the newest. `chosen(revision, options)` asks the view to `set` another. */
export class RevisionBar {
  #slider = h("input", { type: "range", name: "revision", min: 1, max: 1, value: 1, "aria-label": "Revision", oninput: () => this.#slide() });
  #number = h("input", { type: "number", name: "revision-number", "aria-label": "Revision, as a number", onchange: () => this.#choose(this.wanted) });
  #now = button("Now", () => this.#choose("0"));
  #seen = h("span", { class: "quiet", role: "status", id: "seen" });
  #made = h("span", { class: "quiet", id: "made" });
  #time = h("input", { name: "time", required: true, spellcheck: "false", autocomplete: "off", placeholder: "10m, or 2026-03-14 09:26" });
  #notice = h("div", { id: "time-notice" });
  /** What the page has put into the box. Anything else there is the user's. */
  #written = "";
  /** The revision for which the typed time stands. */
  #atTime = null;
  #timer = 0;
  #chosen;
  #signal;

  constructor(revision, signal, chosen) {
    this.#signal = signal;
    this.#chosen = chosen;
    this.set(revision);
    signal.addEventListener("abort", () => clearTimeout(this.#timer));
  }

  /** `action` stands beside the time. */
  elements(action) {
    return [
      h("div", { class: "bar", role: "group", "aria-label": "Revision" },
        h("span", {}, "Revision"), this.#slider, this.#number, this.#now, this.#seen, this.#made),
      h("div", { class: "bar" },
        h("form", { onsubmit: (event) => this.#goToTime(event) }, h("label", {}, "Time", this.#time), h("button", { type: "submit" }, "Go")), action),
      this.#notice];
  }

  set(revision) {
    clearTimeout(this.#timer);
    if (revision !== this.revision && revision !== this.#atTime) this.#time.value = "";
    this.revision = revision;
    this.#now.disabled = revision === "0";
    this.#number.value = this.#written = revision === "0" ? "" : revision;
  }

  /** What the box asks for, even if that was not submitted, or is no revision: `checkRevision` says so. */
  get wanted() {
    const { value } = this.#number;
    if (value === this.#written) return this.revision;
    return value === "0" ? "" : value;
  }

  /** Call this before a load, so that the bar claims nothing if that fails. */
  clear() {
    this.#seen.textContent = this.#made.textContent = "";
  }

  /** The view has been read at `read`. `key` is one that the user may read. */
  async show(read, key, signal) {
    const isNow = this.revision === "0";
    this.#seen.textContent = isNow ? `now, at revision ${count(read)}` : `as of revision ${count(read)}`;
    if (this.#number.value === this.#written) this.#number.value = this.#written = read;
    const newest = isNow ? read : (await call("kv/range", { key: toBase64(key), count_only: true }, { signal })).header.revision;
    const oldest = await oldestRevision(key, signal).catch((error) => {
      if (error.name === "AbortError") throw error;
      return 1n; // a user who may not watch may still read; a compacted revision fails anyway
    });
    Object.assign(this.#slider, { min: String(oldest), max: newest, value: this.#number.value, disabled: BigInt(newest) <= oldest });
    const [when] = isNow ? [] : await timesOf([read], signal);
    this.#made.textContent = when ? `made at ${when}` : "";
  }

  #choose(revision, options) {
    this.#notice.replaceChildren();
    this.#chosen(revision, options);
  }

  /** While the slider is being dragged, load only the revision where it stops. */
  #slide() {
    clearTimeout(this.#timer);
    this.#number.value = this.#slider.value;
    this.#timer = setTimeout(() => this.#choose(this.#slider.value), SETTLE_MS);
  }

  async #goToTime(event) {
    event.preventDefault();
    await guarded(this.#notice, "Time", async () => {
      const { revision, warning } = await revisionAt(this.#time.value, this.#signal);
      this.#atTime = revision;
      this.#choose(revision, { replace: false });
      if (warning) this.#notice.append(h("p", { class: "problem", role: "alert" }, warning));
    });
  }
}

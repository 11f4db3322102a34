// Top: which clients, keys and plugins keep the cluster busy. The members count only while this view is calling.

import { asText } from "./bytes.js";
import { Unavailable, diagnose } from "./diagnostics.js";
import { button, h } from "./dom.js";
import { pause, poll } from "./polling.js";
import { problem } from "./problem.js";
import { refresh } from "./refresh.js";
import { remember } from "./route.js";
import { MEASURES, TABLES, report } from "./top-tables.js";

const WINDOW_MS = 2000;
const PAUSE_MS = 100;
const DEPTHS = ["1", "2", "3", "4", "5", "6"];

export function top(place, { signal, given }) {
  const by = choice("by", ["overview", ...Object.keys(TABLES)], "overview");
  const sort = choice("sort", Object.keys(MEASURES), "work");
  const depth = choice("depth", DEPTHS, "2");
  const toggle = button("Pause", () => (counting.signal.aborted ? start() : stop()));
  const notice = h("div", {});
  const body = h("div", { class: "top" }, h("p", { class: "quiet" }, "Reading…"));
  const labels = [h("label", {}, "Show", by), h("label", {}, "Sort by", sort), h("label", {}, "Prefix depth", depth)];
  place.append(h("div", { class: "bar" }, labels, toggle), notice, body);
  let counting;
  let latest = null;

  function choice(name, values, fallback) {
    const wanted = given[name] ? asText(given[name]) : fallback;
    const select = h("select", { name, onchange: changed }, values.map((value) => h("option", {}, value)));
    select.value = values.includes(wanted) ? wanted : fallback;
    return select;
  }

  function changed() {
    const shown = ([select, label]) => (label.hidden ? null : select.value);
    draw();
    remember("top", { by: by.value, sort: shown([sort, labels[1]]), depth: shown([depth, labels[2]]) }, { replace: true });
  }

  function draw() {
    labels[1].hidden = by.value === "overview";
    labels[2].hidden = by.value !== "prefix";
    if (latest) refresh(body, report(latest, by.value, sort.value));
  }

  function start() {
    counting = new AbortController();
    toggle.textContent = "Pause";
    const { signal: until } = counting;
    poll(() => count(until), PAUSE_MS, until);
  }

  function stop() {
    counting.abort();
    toggle.textContent = "Resume";
  }

  async function count(until) {
    try {
      latest = await diagnose("top", { milliseconds: WINDOW_MS, depth: depth.value }, until);
      notice.replaceChildren();
      draw();
    } catch (error) {
      if (error.name === "AbortError") return;
      latest = null;
      body.replaceChildren();
      notice.replaceChildren(problem(error, "Top"));
      if (error instanceof Unavailable) stop();
      else await pause(WINDOW_MS, until);
    }
  }

  signal.addEventListener("abort", stop, { once: true });
  draw();
  start();
}

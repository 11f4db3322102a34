// Charts: lines for the last minutes, as SVG. The style sheet defines the colours.

import { h } from "./dom.js";

const WIDTH = 300;
const HEIGHT = 70;

function svg(tag, attributes, ...children) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, String(value));
  element.append(...children);
  return element;
}

/**
 * A chart with its current values as text. `series` are {name, values}, oldest value first; null for a missing one.
 * `show` formats a value. `limit` is the top of the chart; without it, the largest value is.
 */
export function chart({ title, series, show, limit = 0, note = "" }) {
  const top = Math.max(limit, ...series.flatMap((each) => each.values.map((value) => value ?? 0))) || 1;
  const latest = series.map((each) => {
    const now = each.values.at(-1);
    return { name: each.name, now: now === null || now === undefined ? "–" : show(now) };
  });
  const lines = series.map((each, at) => svg("polyline", { class: `line line-${at % 5}`, points: points(each.values, top) }));
  const words = latest.map(({ name, now }) => `${name} ${now}`).join(", ");
  return h("figure", { class: "chart" },
    h("figcaption", {}, title),
    svg("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, role: "img", "aria-label": `${title}: ${words}`, preserveAspectRatio: "none" },
      svg("line", { class: "axis", x1: 0, x2: WIDTH, y1: HEIGHT - 0.5, y2: HEIGHT - 0.5 }), ...lines),
    h("ul", {}, latest.map(({ name, now }, at) =>
      h("li", {}, h("span", { class: `dot line-${at % 5}` }), ` ${name} `, h("strong", {}, now)))),
    h("p", { class: "quiet" }, note || `top of the chart: ${show(top)}`));
}

function points(values, top) {
  const step = WIDTH / Math.max(values.length - 1, 1);
  return values.flatMap((value, at) =>
    (value === null ? [] : [`${(at * step).toFixed(1)},${(HEIGHT - 2 - (value / top) * (HEIGHT - 6)).toFixed(1)}`])).join(" ");
}

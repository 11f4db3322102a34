// Diff: compares two values line by line; binary values as lines of sixteen bytes in hex.
//
// Lines are matched by their longest common subsequence, up to a limit. Above it, all old lines are shown as removed and
// all new ones as added, which is also correct.

import { asText, escaped, toHex } from "./bytes.js";
import { h } from "./dom.js";

const CELLS_MAX = 1_000_000;
const LINES_SHOWN_MAX = 2000;
const CONTEXT = 3;
const OCTETS = 16;
/** Of a longer line, only its changed part is shown, with this many characters around it. */
const LINE_MAX = 300;
const AROUND = 60;

export function diff(from, to) {
  const text = asText(from) !== null && asText(to) !== null;
  const lines = edits(lined(from, text), lined(to, text));
  if (lines.every(([kind]) => kind === "same")) return h("p", { class: "quiet" }, "The two values are the same.");
  const relevant = withCounterparts(folded(lines));
  const items = relevant.slice(0, LINES_SHOWN_MAX).map(item);
  if (relevant.length > LINES_SHOWN_MAX) items.push(h("li", { class: "quiet" }, "… more lines are not shown"));
  return h("ol", { class: "diff", tabindex: "0", "aria-label": "Difference" }, items);
}

/** A run of removed lines that is followed by as many added ones has changed line by line. Each then gets the other's text. */
function withCounterparts(lines) {
  const runFrom = (start, kind) => {
    let end = start;
    while (lines[end]?.[0] === kind) end++;
    return end - start;
  };
  for (let at = 0; at < lines.length;) {
    const removed = runFrom(at, "removed");
    if (removed && runFrom(at + removed, "added") === removed) {
      for (let old = at; old < at + removed; old++) {
        lines[old].push(lines[old + removed][1]);
        lines[old + removed].push(lines[old][1]);
      }
    }
    at += removed || 1;
  }
  return lines;
}

/** The line as nodes, with a mark on the part in which it differs from its counterpart. */
function marked(line, counterpart) {
  if (counterpart === undefined) return escaped(shortened(line));
  const [own, other] = [[...line], [...counterpart]];
  const [start, end] = commonEnds(own, other);
  const [before, changed, after] = [own.slice(0, start), own.slice(start, own.length - end), own.slice(own.length - end)];
  const isLong = own.length > LINE_MAX;
  return [
    escaped(isLong && start > AROUND ? `…${before.slice(-AROUND).join("")}` : before.join("")),
    h("mark", {}, escaped(shortened(changed.join("")))),
    escaped(isLong && end > AROUND ? `${after.slice(0, AROUND).join("")}…` : after.join(""))];
}

function shortened(text) {
  return text.length > LINE_MAX ? `${text.slice(0, LINE_MAX - AROUND)} … ${text.slice(-AROUND)}`.toWellFormed() : text;
}

/** How many items two lists have in common at their start, and then at their end. */
function commonEnds(from, to) {
  let start = 0;
  while (start < from.length && start < to.length && from[start] === to[start]) start++;
  let end = 0;
  while (end < from.length - start && end < to.length - start && from.at(-1 - end) === to.at(-1 - end)) end++;
  return [start, end];
}

function item([kind, line, counterpart]) {
  const [mark, words] = { added: ["+", "added"], removed: ["−", "removed"], same: [" ", ""], gap: ["⋯", ""] }[kind];
  return h("li", { class: kind }, h("span", { class: "mark", "aria-label": words || null }, mark),
    h("bdi", { class: "bytes", dir: "auto" }, marked(line, counterpart)));
}

function lined(bytes, text) {
  if (text) return asText(bytes).split("\n");
  const lines = [];
  for (let at = 0; at < bytes.length; at += OCTETS) lines.push(toHex(bytes.subarray(at, at + OCTETS)));
  return lines;
}

/** [kind, line] for each line of both values. */
function edits(from, to) {
  const [start, end] = commonEnds(from, to);
  const same = (line) => ["same", line];
  const tail = end ? from.slice(-end) : [];
  const changed = between(from.slice(start, from.length - end), to.slice(start, to.length - end));
  return [...from.slice(0, start).map(same), ...changed, ...tail.map(same)];
}

function between(from, to) {
  if (from.length * to.length > CELLS_MAX) {
    return [...from.map((line) => ["removed", line]), ...to.map((line) => ["added", line])];
  }
  const width = to.length + 1;
  const lengths = new Uint32Array((from.length + 1) * width);
  for (let i = from.length - 1; i >= 0; i--) {
    for (let j = to.length - 1; j >= 0; j--) {
      lengths[i * width + j] = from[i] === to[j] ? lengths[(i + 1) * width + j + 1] + 1
        : Math.max(lengths[(i + 1) * width + j], lengths[i * width + j + 1]);
    }
  }
  const lines = [];
  let i = 0;
  let j = 0;
  while (i < from.length || j < to.length) {
    if (i < from.length && j < to.length && from[i] === to[j]) {
      lines.push(["same", from[i++]]);
      j++;
    } else if (j === to.length || (i < from.length && lengths[(i + 1) * width + j] >= lengths[i * width + j + 1])) {
      lines.push(["removed", from[i++]]);
    } else {
      lines.push(["added", to[j++]]);
    }
  }
  return lines;
}

/** Limits the number of unchanged lines around changed ones. */
function folded(lines) {
  const near = new Uint8Array(lines.length);
  lines.forEach(([kind], at) => {
    if (kind !== "same") near.fill(1, Math.max(0, at - CONTEXT), at + CONTEXT + 1);
  });
  const shown = [];
  lines.forEach((line, at) => {
    if (near[at]) shown.push(line);
    else if (shown.at(-1)?.[0] !== "gap") shown.push(["gap", ""]);
  });
  return shown;
}

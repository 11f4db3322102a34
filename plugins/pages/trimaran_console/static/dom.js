// Elements: used by all views. Strings only become text nodes, so they can never be interpreted as HTML.

/** An element. Attributes that start with "on" are listeners; those that are false, null or undefined are left out. */
export function h(tag, attributes = {}, ...children) {
  const element = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (name === "onclick") element.onclick = value; // so that refresh.js can copy it
    else if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else if (value === true) element.setAttribute(name, "");
    else if (value !== false && value !== null && value !== undefined) element.setAttribute(name, String(value));
  }
  for (const child of children.flat(Infinity)) { // there may be too many for one call
    if (child !== null && child !== undefined) element.append(child);
  }
  return element;
}

/** On a phone, a table with more columns shows each row as a block of labelled values. */
const NARROW_COLUMNS_MAX = 3;
/** A download starts asynchronously, so its URL must outlive the click. */
const URL_LIFETIME_MS = 60_000;

/** A table in a scrollable box. Columns are names, or {name, number: true}. `row` makes the rows. */
export function table(caption, columns, rows) {
  const heads = columns.map((column) =>
    h("th", { scope: "col", class: column.number ? "number" : null }, column.name ?? column));
  const body = h("tbody", {}, rows);
  const label = () => labelCells(body, heads);
  label();
  new MutationObserver(label).observe(body, { childList: true });
  return h("div", { class: "scroll", tabindex: "0", role: "region", "aria-label": caption },
    h("table", { class: columns.length > NARROW_COLUMNS_MAX ? "wide" : null },
      h("caption", {}, caption), h("thead", {}, h("tr", {}, heads)), body));
}

function labelCells(body, heads) {
  for (const each of body.querySelectorAll("tr:not(:has([data-label]))")) {
    let at = 0;
    for (const cell of each.cells) {
      if (cell.colSpan === 1) cell.dataset.label = heads[at]?.textContent ?? "";
      at += cell.colSpan;
    }
  }
}

/** A row: each cell is a child, {number: child}, or {span, child} for several columns. */
export function row(cells, attributes = {}) {
  return h("tr", attributes, cells.map((cell) => {
    if (cell === null || typeof cell !== "object" || cell instanceof Node || Array.isArray(cell)) return h("td", {}, cell);
    return "span" in cell ? h("td", { colspan: cell.span }, cell.child) : h("td", { class: "number" }, cell.number);
  }));
}

export function link(text, onclick, attributes = {}) {
  return h("button", { type: "button", class: "link", onclick, ...attributes }, text);
}

export function button(text, onclick, attributes = {}) {
  return h("button", { type: "button", onclick, ...attributes }, text);
}

/** Offers the parts as a file. */
export function download(name, parts, type) {
  const url = URL.createObjectURL(new Blob(parts, { type }));
  h("a", { href: url, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(url), URL_LIFETIME_MS);
}

/** 1234567 as 1,234,567. Accepts the API's strings for 64-bit numbers. */
export function count(value) {
  return BigInt(value ?? 0).toLocaleString("en");
}

export function counted(number, noun) {
  return `${count(number)} ${noun}${Number(number) === 1 ? "" : "s"}`;
}

export function size(value) {
  let left = Number(value ?? 0);
  for (const unit of ["B", "KiB", "MiB", "GiB"]) {
    if (left < 1024 || unit === "GiB") return `${left < 10 && unit !== "B" ? left.toFixed(1) : Math.round(left)} ${unit}`;
    left /= 1024;
  }
  return "";
}

export function clockTime(date = new Date()) {
  return date.toLocaleTimeString("en-GB");
}

/** Advice, in which a command stands between backticks. */
export function withCode(text, show = (part) => part) {
  return text.split(/`([^`]+)`/).map((part, at) => (at % 2 ? h("code", {}, show(part)) : show(part)));
}

export function leaseId(id) {
  return hex(id).padStart(16, "0");
}

/** Ids in the format of etcd's tools. */
export function hex(id) {
  return BigInt.asUintN(64, BigInt(id ?? 0)).toString(16);
}

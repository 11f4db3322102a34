// Routes: the view and its parameters in the URL's fragment, such as #keys?key=/config/name. Browsers do not send
// fragments to servers, so key names stay out of proxy logs. Parameters are percent-encoded bytes.

import { asText, join } from "./bytes.js";

const encoder = new TextEncoder();
/** The fragment for what the page shows. */
let remembered = "";

/** The fragment for a view. Each parameter is bytes, a string, or null to leave it out. */
export function fragment(view, parameters = {}) {
  const pairs = Object.entries(parameters).filter(([, value]) => value !== null)
    .map(([name, value]) => `${name}=${encode(typeof value === "string" ? encoder.encode(value) : value)}`);
  return pairs.length ? `#${view}?${pairs.join("&")}` : `#${view}`;
}

/** The current {view, parameters}. Every parameter is bytes. */
export function currentRoute() {
  const [view, query] = splitOnce(location.hash.slice(1), "?");
  const pairs = query.split("&").filter((pair) => pair).map((pair) => splitOnce(pair, "="));
  return { view, parameters: Object.fromEntries(pairs.map(([name, value]) => [name, decode(value)])) };
}

/** Record a state that the page already shows. Unless `replace` is set, the Back button returns to the previous one. */
export function remember(view, parameters, { replace = false } = {}) {
  const next = fragment(view, parameters);
  if (next !== location.hash) history[replace ? "replaceState" : "pushState"](null, "", next);
  remembered = next;
}

/** The user has changed the URL, but stays where the page is. */
export function restoreRoute() {
  history.pushState(null, "", remembered);
}

export function forgetRoute() {
  history.replaceState(null, "", location.pathname + location.search);
}

/** The revision in a parameter; "0" if it has none. */
export function revisionIn(parameter) {
  return asText(parameter ?? new Uint8Array())?.match(/^[1-9]\d*$/)?.[0] ?? "0";
}

function splitOnce(text, separator) {
  const at = text.indexOf(separator);
  return at < 0 ? [text, ""] : [text.slice(0, at), text.slice(at + 1)];
}

function encode(bytes) {
  return Array.from(bytes, (octet) => {
    const char = String.fromCharCode(octet);
    return /[\w./:~-]/.test(char) ? char : `%${octet.toString(16).toUpperCase().padStart(2, "0")}`;
  }).join("");
}

function decode(text) {
  const parts = text.split(/%([0-9a-fA-F]{2})/);
  return join(...parts.map((part, at) => (at % 2 ? Uint8Array.of(parseInt(part, 16)) : encoder.encode(part))));
}

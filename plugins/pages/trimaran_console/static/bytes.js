// Bytes: converts keys and values between base64, typed text and displayed text.
//
// The content is untrusted. Valid UTF-8 is shown as text, with escapes for characters that are invisible or misleading
// (control characters, text direction, zero width). Other bytes are shown as hex.

import { h } from "./dom.js";

const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
const encoder = new TextEncoder();
/** Control characters except tab and line feed; soft hyphens, zero widths, text direction, line separators, BOM, tags. */
const UNSEEN = /[\u0000-\u0008\u000b-\u001f\u007f-\u009f\u00ad\u061c\u115f\u1160\u180e\u200b-\u200f\u2028-\u202f\u2060-\u206f\u3164\ufeff\ufff9-\ufffb]|[\u{e0000}-\u{e0fff}]/gu;
const UNSEEN_OF_LINE = /[\t\n]|^\p{Zs}|\p{Zs}$/gu;
const KEY_PART_BYTES = 100;

export function fromBase64(text) {
  return Uint8Array.from(atob(text ?? ""), (char) => char.charCodeAt(0));
}

export function toBase64(bytes) {
  let binary = "";
  for (let at = 0; at < bytes.length; at += 8192) binary += String.fromCharCode(...bytes.subarray(at, at + 8192));
  return btoa(binary);
}

export function toHex(bytes) {
  return Array.from(bytes, (octet) => octet.toString(16).padStart(2, "0")).join(" ");
}

/** The text of the bytes, or null if they are not valid UTF-8. */
export function asText(bytes) {
  try {
    return decoder.decode(bytes);
  } catch {
    return null;
  }
}

/** The bytes of typed text, with \n, \t, \\ and \xHH for characters that cannot be typed. */
export function typed(text) {
  const parts = [];
  const escapes = /\\(x[0-9a-fA-F]{2}|n|t|r|\\)/g;
  let from = 0;
  for (const match of text.matchAll(escapes)) {
    parts.push(encoder.encode(text.slice(from, match.index)));
    const name = match[1];
    const octet = name[0] === "x" ? parseInt(name.slice(1), 16) : { n: 10, t: 9, r: 13, "\\": 92 }[name];
    parts.push(Uint8Array.of(octet));
    from = match.index + match[0].length;
  }
  parts.push(encoder.encode(text.slice(from)));
  return joinAll(parts);
}

/** The bytes in the form that `typed` reads. With `keepsLines`, a line feed in text stays one. */
export function untyped(bytes, { keepsLines = false } = {}) {
  const text = asText(bytes);
  if (text === null) return Array.from(bytes, (octet) => `\\x${octet.toString(16).padStart(2, "0")}`).join("");
  return text.replaceAll("\\", "\\\\").replaceAll("\n", keepsLines ? "\n" : "\\n").replaceAll("\t", "\\t").replaceAll("\r", "\\r")
    .replace(/[\u0000-\u0009\u000b-\u001f\u007f]/g, (char) => `\\x${char.charCodeAt(0).toString(16).padStart(2, "0")}`);
}

export function join(...parts) {
  return joinAll(parts);
}

/** For more parts than a call takes. */
function joinAll(parts) {
  const joined = new Uint8Array(parts.reduce((length, part) => length + part.length, 0));
  let at = 0;
  for (const part of parts) {
    joined.set(part, at);
    at += part.length;
  }
  return joined;
}

export function startsWith(bytes, prefix) {
  return bytes.length >= prefix.length && prefix.every((octet, at) => bytes[at] === octet);
}

export function equal(one, other) {
  return one.length === other.length && startsWith(one, other);
}

/** The range_end for all keys with a prefix; "\0" (all following keys) if there is no end. */
export function prefixEnd(prefix) {
  for (let at = prefix.length - 1; at >= 0; at--) {
    if (prefix[at] < 255) {
      const end = prefix.slice(0, at + 1);
      end[at]++;
      return end;
    }
  }
  return Uint8Array.of(0);
}

/** The next key in order. */
export function after(key) {
  return join(key, Uint8Array.of(0));
}

/** A span that shows at most `bytes_max` bytes. In a single line, tabs, line feeds and spaces at its ends are escaped too. */
export function shown(bytes, { line = false, bytes_max = 65536 } = {}) {
  const part = bytes.length > bytes_max ? cut(bytes, bytes_max) : bytes;
  const text = asText(part);
  const content = text === null ? [h("span", { class: "escape" }, "hex "), toHex(part)] : escaped(text, line);
  const span = h("bdi", { class: line ? "bytes line" : "bytes", dir: text === null ? "ltr" : "auto" }, content);
  if (part.length < bytes.length) span.append(h("span", { class: "escape" }, ` … of ${bytes.length} bytes`));
  if (bytes.length === 0) span.append(h("span", { class: "quiet" }, "empty"));
  return span;
}

/** A key's name. It wraps, and a very long one loses its middle, because names often differ only at their end. */
export function shownKey(key) {
  if (key.length <= 3 * KEY_PART_BYTES) return h("span", { class: "name" }, shown(key, { line: true }));
  const head = cut(key, 2 * KEY_PART_BYTES);
  const tail = key.subarray(cut(key, key.length - KEY_PART_BYTES).length);
  return h("span", { class: "name" }, shown(head, { line: true }), h("span", { class: "escape" }, " … "), shown(tail, { line: true }));
}

/** The same for a dialog. */
export function keyText(key) {
  return shownKey(key).textContent;
}

/** Text as nodes in which every character is visible. */
export function escaped(text, line = false) {
  const nodes = [];
  let from = 0;
  const found = [...text.matchAll(UNSEEN), ...(line ? text.matchAll(UNSEEN_OF_LINE) : [])];
  for (const match of found.sort((one, other) => one.index - other.index)) {
    if (match.index < from) continue; // both patterns have matched it
    if (match.index > from) nodes.push(text.slice(from, match.index));
    nodes.push(h("span", { class: "escape" }, escape(match[0])));
    from = match.index + match[0].length;
  }
  nodes.push(text.slice(from));
  return nodes;
}

function escape(char) {
  const named = { "\n": "\\n", "\t": "\\t", "\r": "\\r" }[char];
  const code = char.codePointAt(0);
  return named ?? (code < 256 ? `\\x${code.toString(16).padStart(2, "0")}` : `\\u{${code.toString(16)}}`);
}

/** Never truncates in the middle of a character. */
function cut(bytes, length) {
  let end = length;
  while (end > length - 4 && end > 0 && (bytes[end] & 0xc0) === 0x80) end--;
  return bytes.subarray(0, (bytes[end] & 0xc0) === 0x80 ? length : end);
}

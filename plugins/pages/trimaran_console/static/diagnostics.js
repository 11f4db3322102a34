// Diagnostics: calls the Diagnostics service, and shows the clients and key ranges in its responses as text.

import { PERMISSION_DENIED, call, change } from "./api.js";
import { equal, escaped, fromBase64, prefixEnd, shown } from "./bytes.js";
import { h } from "./dom.js";

/** gRPC's status codes. */
const NOT_FOUND = 5;
const UNIMPLEMENTED = 12;
const CONSOLE = "services/trimaran.Console/";

/** The user lacks the permission, or the member lacks the service. Repeating the call does not help. */
export class Unavailable extends Error {
  constructor(message, advice) {
    super(message);
    this.advice = advice;
  }
}

/** Like `call`, but may also reject with Unavailable. */
export function diagnose(method, request, signal) {
  return ask(`diagnostics/${method}`, request, signal);
}

/** One of the JSON documents that the service makes for admins. Rejects like `diagnose`. */
export async function report(name, signal) {
  return JSON.parse((await ask(CONSOLE + name, {}, signal)).json);
}

/** Have the member use the client library as this user. Without a `signal`, the call is a `change`. */
export async function inMember(name, request, signal) {
  const [path, message] = [CONSOLE + name, { value: JSON.stringify(request) }];
  const sent = signal ? call(path, message, { signal }) : change(path, message);
  return JSON.parse((await sent.catch(explainAbsence)).json);
}

function ask(path, request, signal) {
  return call(path, request, { signal }).catch((error) => {
    if (error.code === PERMISSION_DENIED) throw new Unavailable(error.message, "This view needs admin permission: log in as root.");
    return explainAbsence(error);
  });
}

function explainAbsence(error) {
  if (error.code === NOT_FOUND || error.code === UNIMPLEMENTED || error.message.startsWith("HTTP 404")) {
    throw new Unavailable("this member does not run the diagnostics service of this release", "Add diagnostics to its --default-services, or upgrade it.");
  }
  throw error;
}

/** A name or message that a client may have chosen. */
export function plain(text) {
  return h("bdi", {}, escaped(text, true));
}

export function client(address, user) {
  return h("span", { class: "client" }, plain(address || "(no address)"), user ? [" (", plain(user), ")"] : null);
}

/** The `key` and `range_end` of a message. */
export function keyRange(message) {
  const [key, end] = [message.key, message.range_end].map(fromBase64);
  const text = (bytes) => shown(bytes, { line: true });
  if (end.length === 0) return key.length ? [text(key)] : [];
  const zero = Uint8Array.of(0);
  if (equal(end, zero)) return key.length === 0 || equal(key, zero) ? ["all keys"] : ["from ", text(key)];
  return equal(end, prefixEnd(key)) ? ["prefix ", text(key)] : [text(key), " to ", text(end)];
}

// The API: calls this member's JSON gateway. Owns the token.
//
// The token is only kept in this variable. A browser would send a cookie automatically, and would write web storage to disk
// with its session. So a reloaded page must log in again.

import { send } from "./contact.js";

/** gRPC's status code. */
export const PERMISSION_DENIED = 7;

let token = "";
/** Called when the member does not accept the token, or requires one. */
let onLoggedOut = () => {};

export function whenLoggedOut(listener) {
  onLoggedOut = listener;
}

/** A failed call, with the server's text and the next step. `code` is gRPC's; 0 if there was no response. */
export class ApiError extends Error {
  constructor(code, message) {
    super(message);
    this.code = code;
  }

  get needsLogin() {
    return this.code === 16 || /user name is empty|invalid auth token|revision of auth store is old/.test(this.message);
  }

  /** Whether it got no response, or gRPC's DEADLINE_EXCEEDED or UNAVAILABLE. It may succeed later, or have succeeded. */
  get isOutage() {
    return [0, 4, 14].includes(this.code);
  }

  /** Whether the member refuses this page's address, so that a login would not help. */
  get isAddressRefused() {
    return this.message.includes("add it to --cors") || this.message.includes(WITHOUT_SECRET);
  }

  get advice() {
    const found = ADVICE.find(([words]) => this.message.includes(words));
    const doubt = this.wasChange ? "The change may or may not have been made, and is not repeated: check, and try again. " : "";
    return doubt + (found ? found[1] : "");
  }
}

/** The response is longer than the call's `bytes_max`. */
export class TooLarge extends Error {}

const WITHOUT_SECRET = "open the address that";
const ADVICE = [
  [WITHOUT_SECRET, "The token in this page's address is missing or wrong. Each start of the command prints a new one."],
  ["required revision has been compacted", "That revision has been compacted: choose a newer revision. Older keys are in the backups: see docs/backup.md."],
  ["history has been compacted", "Choose a newer revision. Older keys are in the backups: see docs/backup.md."],
  ["that time is ambiguous", "Choose one of those revisions instead: a key's history shows what each one changed."],
  ["future revision", "This member has not reached that revision: choose an older one, or see its lag in Members."],
  ["permission denied", "Log in as a user whose roles allow it: those of the policy file if the members have one, or else those in Users."],
  ["authentication failed", "Check the user name and password. After several failures the member delays all logins."],
  ["is read-only", "This option is set per member."],
  ["no leader", "A majority of members must be up and able to reach each other: see Members."],
  ["timed out", "The member is partitioned or has no leader: see Members, and check its log."],
  ["database space exceeded", "Compact and defragment, then disarm the alarm; see docs/disaster-recovery.md."],
  ["too many requests", "The member is busy. Try again in a moment."],
  ["404", "The member's JSON gateway is disabled (enable_grpc_gateway); the console needs it."],
  ["is not responding", "It may be stopped, or the network is down."],
];

/**
 * One call. `path` is below /v3/. Resolves to the response; rejects with ApiError, with AbortError after `signal`, or with
 * TooLarge as soon as the JSON exceeds `bytes_max`.
 */
export async function call(path, request = {}, { signal, metadata = {}, bytes_max = Infinity } = {}) {
  const response = await post(path, JSON.stringify(request), signal, metadata);
  let body;
  try {
    body = bytes_max === Infinity ? await response.json() : JSON.parse(await boundedText(response, bytes_max));
  } catch (error) {
    if (error.name === "AbortError" || error instanceof TooLarge) throw error;
    if (error instanceof TypeError) throw silence();
    throw new ApiError(0, `HTTP ${response.status} without a JSON body`);
  }
  if (!response.ok) throw failed(body);
  return body;
}

/** A call that changes something. Leaving the view does not abort it, and its error says if the outcome is unknown. */
export async function change(path, request) {
  try {
    return await call(path, request);
  } catch (error) {
    throw Object.assign(error, { wasChange: error.isOutage });
  }
}

export function silence() {
  return new ApiError(0, "this member is not responding");
}

async function boundedText(response, bytes_max) {
  const reader = response.body.getReader();
  const decoder = new TextDecoder();
  let text = "";
  for (let received = 0; received <= bytes_max;) {
    const { done, value } = await reader.read();
    if (done) return text;
    received += value.length;
    text += decoder.decode(value, { stream: true });
  }
  await reader.cancel();
  throw new TooLarge();
}

/** A call whose response is a stream: yields the messages in order, until `signal`. */
export async function* stream(path, requests, signal) {
  const response = await post(path, requests.map((request) => JSON.stringify(request)).join("\n"), signal, {});
  if (!response.ok) throw await response.json().then(failed, () => new ApiError(0, `HTTP ${response.status} without a JSON body`));
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let text = "";
  try {
    for (;;) {
      const { done, value } = await reader.read();
      if (done) return;
      const lines = (text + value).split("\n");
      text = lines.pop();
      for (const line of lines.filter((each) => each)) {
        const message = JSON.parse(line);
        if (message.error) throw failed(message);
        yield message.result;
      }
    }
  } catch (error) {
    throw error instanceof TypeError ? silence() : error;
  } finally {
    reader.cancel().catch(() => {}); // the stream has ended in any case
  }
}

async function post(path, body, signal, metadata) {
  const headers = { "content-type": "application/json" };
  if (token) headers.authorization = token;
  for (const [name, value] of Object.entries(metadata)) headers[`grpc-metadata-${name}`] = value;
  try {
    return await send(`/v3/${path}`, { method: "POST", headers, body, signal });
  } catch (error) {
    if (error.name === "AbortError") throw error;
    throw silence();
  }
}

/** The error in a body, in the format of either gateway version. If it needs a login, the user is asked for one. */
export function failed(body) {
  const inner = typeof body.error === "object" ? body.error : body;
  const error = new ApiError(Number(inner.code ?? inner.grpc_code ?? 2), inner.message ?? String(body.error));
  if (error.needsLogin) {
    token = "";
    onLoggedOut(error);
  }
  return error;
}

export async function logIn(name, password) {
  token = "";
  token = (await call("auth/authenticate", { name, password })).token;
}

/** Forgets the token immediately, and revokes it. Resolves to the members that have not confirmed that. */
export async function logOut() {
  const revoking = call("tokens/revoke");
  token = "";
  try {
    return (await revoking).unconfirmed ?? [];
  } catch (error) {
    if (error.needsLogin) return []; // it was no longer valid
    throw error;
  }
}

// The API: calls this member's JSON gateway. Owns the token.
//
// The token is only kept in this variable. A browser would send a cookie automatically, and would write a storage to disk
// with its session. So a reloaded page must log in again.

let token = "";
/** Called when the member does not accept the token, or requires one. */
let onLoggedOut = () => {};

export function whenLoggedOut(listener) {
  onLoggedOut = listener;
}

/** A failed call, with the server's text and the next step. `code` is gRPC's; 0 if there was no answer. */
export class ApiError extends Error {
  constructor(code, message) {
    super(message);
    this.code = code;
  }

  get advice() {
    const found = ADVICE.find(([words]) => this.message.includes(words));
    return found ? found[1] : "";
  }
}

const ADVICE = [
  ["required revision has been compacted", "That far back there is no history any more: choose a newer revision."],
  ["future revision", "This member is not that far yet: choose an older revision, or look at Members for its lag."],
  ["permission denied", "Log in as a user whose roles allow it; Users shows which they are."],
  ["authentication failed", "Check user and password. After several wrong ones the member makes everybody wait."],
  ["only reads", "The option is of this member; the others have their own."],
  ["no leader", "Most members must be up and reach each other: look at Members."],
  ["timed out", "The member is cut off, or has no leader: look at Members, and at its log."],
  ["database space exceeded", "Compact and defragment, then end the alarm; docs/disaster-recovery.md says how."],
  ["too many requests", "The member is busy. Try again in a moment."],
  ["404", "The member serves no JSON gateway (enable_grpc_gateway); the console needs it."],
  ["does not answer", "It may be stopped, or the network is down. The console goes on trying."],
];

/** One call. `path` is below /v3/. Resolves to the answer; rejects with ApiError, or with AbortError after `signal`. */
export async function call(path, request = {}, { signal, metadata = {} } = {}) {
  const answer = await post(path, JSON.stringify(request), signal, metadata);
  let body;
  try {
    body = await answer.json();
  } catch (error) {
    if (error.name === "AbortError") throw error;
    throw new ApiError(0, `HTTP ${answer.status}, and no JSON`);
  }
  if (!answer.ok) throw failed(body);
  return body;
}

/** A call whose answer is a stream: yields the messages in order, until `signal`. */
export async function* stream(path, requests, signal) {
  const answer = await post(path, requests.map((request) => JSON.stringify(request)).join("\n"), signal, {});
  if (!answer.ok) throw failed(await answer.json());
  const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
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
    throw error instanceof TypeError ? new ApiError(0, "this member does not answer any more") : error;
  } finally {
    reader.cancel().catch(() => {}); // the stream has ended in any case
  }
}

async function post(path, body, signal, metadata) {
  const headers = { "content-type": "application/json" };
  if (token) headers.authorization = token;
  for (const [name, value] of Object.entries(metadata)) headers[`grpc-metadata-${name}`] = value;
  try {
    return await fetch(`/v3/${path}`, {
      method: "POST", headers, body, signal, cache: "no-store", credentials: "omit", redirect: "error",
    });
  } catch (error) {
    if (error.name === "AbortError") throw error;
    throw new ApiError(0, "this member does not answer");
  }
}

/** The error in a body, in the format of either gateway version. */
function failed(body) {
  const inner = typeof body.error === "object" ? body.error : body;
  const error = new ApiError(Number(inner.code ?? inner.grpc_code ?? 2), inner.message ?? String(body.error));
  if (error.code === 16 || error.message.includes("user name is empty")) {
    token = "";
    onLoggedOut(error);
  }
  return error;
}

export async function logIn(name, password) {
  token = "";
  token = (await call("auth/authenticate", { name, password })).token;
}

export function logOut() {
  token = "";
}

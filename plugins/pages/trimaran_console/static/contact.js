// Contact: every request to the member goes through here, so that none waits for ever for a frozen one.
//
// A request has no time limit of its own, because some rightly take long. Instead, a quick one is repeated (cluster.js),
// and if nothing at all arrives meanwhile, every open request fails.

const secret = new URLSearchParams(location.search).get("token");
/** `trimaran console` requires the secret from the address that it has printed. */
const COMMAND_HEADERS = secret ? { "trimaran-console-token": secret } : {};
const SILENCE_MS = 5000;

let contact = new AbortController();
let responses = 0;
/** The time of the last response. */
export let heardAt = new Date();

/** Like `fetch`. Without contact, it and the reading of its body reject with a TypeError, as for a network failure. */
export async function send(url, { headers, signal, ...options }) {
  const response = await fetch(url, {
    ...options, headers: { ...COMMAND_HEADERS, ...headers }, cache: "no-store", credentials: "same-origin", redirect: "error",
    signal: AbortSignal.any([contact.signal, ...(signal ? [signal] : [])]),
  });
  responses++;
  heardAt = new Date();
  return response;
}

/** Wait for `request`, which is a quick one. If the member stays silent meanwhile, end all requests. */
export async function promptly(request) {
  let before = responses;
  const timer = setInterval(() => {
    if (responses === before) {
      contact.abort(new TypeError("no response"));
      contact = new AbortController();
    }
    before = responses;
  }, SILENCE_MS);
  try {
    return await request;
  } finally {
    clearInterval(timer);
  }
}

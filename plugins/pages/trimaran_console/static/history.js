// History: the revisions of one key, newest first, as far back as the store has them.
//
// The API has no call for a key's history, but a watch from an old revision returns it. Revisions are watched in windows,
// from the newest back. After a window with few changes, the next is twice as wide. So a key that changes constantly does
// not send its whole history in one go, and the changes of a rarely changed key are found after few windows.

import { ApiError, call, stream } from "./api.js";
import { fromBase64, toBase64 } from "./bytes.js";

/** Values may have a megabyte each, and are included. */
const WINDOW = 32n;

/** The oldest readable revision. `key` must be readable for the user; any key if auth is off. */
export async function oldestRevision(key, signal) {
  for await (const message of watched({ key: toBase64(key) }, 1n, signal)) {
    if (message.canceled && !message.compact_revision) throw new ApiError(7, message.cancel_reason || "watch refused");
    if (message.canceled) return BigInt(message.compact_revision);
    if (!message.created) return 1n;
  }
  return 1n;
}

/** The known history of a key. `more` is true until the oldest revision is reached. */
export class History {
  constructor(key, newest) {
    this.key = key;
    /** Newest first: {revision, deleted, value, version, lease, created}. */
    this.entries = [];
    this.more = true;
    this.end = BigInt(newest) + 1n;
    this.window = WINDOW;
  }

  /** Load at least this many more entries, or all remaining ones. */
  async back(wanted, signal) {
    const enough = this.entries.length + wanted;
    while (this.more && this.entries.length < enough) {
      let start = this.end - this.window;
      if (start < 1n) start = 1n;
      const { found, compacted } = await this.read(start, signal);
      this.entries.push(...found.reverse());
      if (compacted !== undefined) await this.survivor(compacted, signal);
      this.end = compacted ?? start;
      this.more = compacted === undefined && start > 1n;
      if (found.length < wanted) this.window *= 2n;
      else if (this.window > WINDOW) this.window /= 2n;
    }
  }

  /** The value that was current at the compaction, which keeps it. */
  async survivor(compacted, signal) {
    const { kvs: [kv] = [] } = await call("kv/range", { key: toBase64(this.key), revision: String(compacted) }, { signal });
    const oldest = this.entries.at(-1)?.revision ?? compacted + 1n;
    if (kv && BigInt(kv.mod_revision) < oldest) this.entries.push(entry({ kv }));
  }

  /** Entries in [start, this.end), oldest first. `compacted` is set if history begins after `start`. */
  async read(start, signal) {
    let compacted;
    for (;;) {
      const found = [];
      let again = false;
      for await (const message of watched({ key: toBase64(this.key) }, compacted ?? start, signal)) {
        if (message.canceled) {
          if (!message.compact_revision) throw new ApiError(7, message.cancel_reason || "watch refused");
          compacted = BigInt(message.compact_revision);
          again = true;
          break;
        }
        const events = (message.events ?? []).map(entry);
        found.push(...events.filter(({ revision }) => revision < this.end));
        // After the first message, one without events shows that everything was sent.
        if (events.some(({ revision }) => revision >= this.end) || (!message.created && events.length === 0)) break;
      }
      if (!again || compacted >= this.end) return { found, compacted };
    }
  }
}

/** A watch that immediately requests its progress: that response comes after all earlier events. */
async function* watched(range, start, signal) {
  const ended = new AbortController();
  const end = () => ended.abort();
  signal.addEventListener("abort", end, { once: true });
  try {
    const create = { ...range, start_revision: String(start) };
    yield* stream("watch", [{ create_request: create }, { progress_request: {} }], ended.signal);
  } finally {
    signal.removeEventListener("abort", end);
    ended.abort();
  }
}

function entry({ type, kv }) {
  return {
    revision: BigInt(kv.mod_revision), deleted: type === "DELETE", value: fromBase64(kv.value),
    version: kv.version ?? "0", lease: kv.lease ?? "0",
  };
}

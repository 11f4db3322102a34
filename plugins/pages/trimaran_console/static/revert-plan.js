// A revert: the writes that make a key or prefix what it was at a revision. The rules are those of trimaran_client/undo.
//
// A step is {action, key, value, lease, seen}, with key and value in base64. It is written only if the key's mod revision
// is still `seen`, which is "0" for a missing key.

import { ApiError, call, change } from "./api.js";
import { toBase64 } from "./bytes.js";
import { deletedSince } from "./history.js";
import { bounds } from "./listing.js";
import { refusal } from "./problem.js";
import { scan } from "./search.js";

/** The steps are kept in the browser's memory. */
const STEPS_MAX = 50_000;
const LIMIT_MIB = 64;
/** The default of --max-txn-ops, and two thirds of that of --max-request-bytes. */
const TXN_STEPS = 128;
const TXN_LENGTH = 2 ** 20;
const TOO_LARGE = /too large|larger than max/;
/** With these gRPC codes, the server has refused the request's content, unless the text is about the caller or the member. */
const REJECTIONS = [3, 5, 6, 7, 9, 11];
const NOT_OF_A_KEY = /^etcdserver: (user name|authentication failed|revision of auth store|not leader|not capable|rpc not supported)/;

/**
 * Resolves to {steps, previewed}. `keys` is {key, isPrefix}; `options` is {deletedOnly, withoutLease, seenRevision}.
 * `previewed` is the store's revision when it began. To finish a revert, pass that as `seenRevision`: newer keys are skipped.
 */
export async function plan(keys, revision, options, signal) {
  const { header } = await call("kv/range", { key: range(keys).key, count_only: true }, { signal });
  const leases = new Map();
  const exists = async (ID) => {
    if (!leases.has(ID)) leases.set(ID, (await call("lease/timetolive", { ID }, { signal })).TTL !== "-1");
    return leases.get(ID);
  };
  const previewed = BigInt(options.seenRevision ?? header.revision);
  const { deleted } = previewed < BigInt(header.revision) ? await deletedSince(range(keys), previewed, signal) : { deleted: new Set() };
  const steps = [];
  let length = 0;
  for await (const [wanted, current] of pairs(read(keys, revision, signal), read(keys, header.revision, signal))) {
    const step = await stepFor(wanted, current, options, exists);
    if (!step) continue;
    const isNewer = BigInt(step.seen) > previewed || deleted.has(step.key);
    if (isNewer && !step.isLock) Object.assign(step, { action: "skip", leaseEnded: false, isNewer });
    length += step.key.length + step.value.length;
    if (steps.push(step) > STEPS_MAX || length * 0.75 > LIMIT_MIB * 2 ** 20) {
      throw refusal("this revert is too large for the console", "Choose a longer prefix, or use `trimaran revert`.");
    }
  }
  return { steps, previewed };
}

function range({ key, isPrefix }) {
  if (!isPrefix) return { key: toBase64(key) };
  const [first, end] = bounds(key);
  return { key: toBase64(first), range_end: toBase64(end) };
}

async function* read(keys, revision, signal) {
  if (keys.isPrefix) {
    for await (const { kvs } of scan(keys.key, null, revision, true, signal)) yield* kvs;
  } else {
    yield* (await call("kv/range", { ...range(keys), revision }, { signal })).kvs ?? [];
  }
}

/** Joins two sequences in key order. In each pair, one side may be undefined. */
async function* pairs(left, right) {
  let [one, other] = [(await left.next()).value, (await right.next()).value];
  while (one || other) {
    const takesOne = !other || (one && atob(one.key) <= atob(other.key));
    const takesOther = !one || (other && atob(other.key) <= atob(one.key));
    yield [takesOne ? one : undefined, takesOther ? other : undefined];
    if (takesOne) one = (await left.next()).value;
    if (takesOther) other = (await right.next()).value;
  }
}

/** Whether the key is that of a lock, a leadership, a permit or a job in progress. */
function isLock(kv) {
  if (!kv?.lease) return false;
  const key = atob(kv.key);
  const isPermit = /\/\d+--?[0-9a-f]+-of-[1-9]\d*$/.test(key) || (!kv.value && /\/\d{16,}$/.test(key));
  const isConsumer = /\/(claims\/\d{20}-[0-9a-f]{8}(-\d+)?|\.idle\/[0-9a-f]{16}-[0-9a-f]+|\.done-[0-9a-f]+)$/.test(key);
  return key.endsWith(`/${BigInt(kv.lease).toString(16)}`) || isConsumer || isPermit;
}

async function stepFor(wanted, current, { deletedOnly, withoutLease }, exists) {
  if (current && deletedOnly) return null;
  const seen = current?.mod_revision ?? "0";
  if (wanted && current && current.value === wanted.value && current.lease === wanted.lease) return null;
  if (isLock(wanted) || isLock(current)) return { action: "skip", key: (wanted ?? current).key, value: "", seen, isLock: true };
  if (!wanted) return { action: "delete", key: current.key, value: "", seen };
  const step = { action: current ? "overwrite" : "restore", key: wanted.key, value: wanted.value ?? "", seen };
  const hasValue = current && current.value === wanted.value;
  if (!wanted.lease || await exists(wanted.lease)) return { ...step, lease: wanted.lease };
  if (hasValue) return null; // its owner has put it again, with a new lease
  return { ...step, action: withoutLease ? step.action : "skip", leaseEnded: true };
}

/**
 * Makes the writes of a plan. `result` is {written, skipped: [{key, reason}], undo, hasGap, isUncertain}, and is kept up to date.
 * `signal` stops it only between batches, so that the result is complete.
 */
export async function apply(keys, { steps, previewed }, { withoutLease }, result, progress, signal) {
  const skip = ({ key }, reason) => result.skipped.push({ key, reason });

  // Only the history shows that a missing key was created and deleted again; a comparison cannot.
  const deleted = new Set();
  let checked = previewed;
  async function readDeletes(end, stop = new AbortController().signal) {
    const found = await deletedSince(range(keys), checked, stop, end);
    for (const key of found.deleted) deleted.add(key);
    result.hasGap ||= found.hasGap;
  }

  /** A key that another client deleted just before it was restored is deleted again. */
  async function written(batch, revision) {
    result.written += batch.length;
    result.undo ??= revision - 1n;
    if (revision > checked + 1n) await readDeletes(revision);
    checked = revision;
    for (const step of batch.filter(({ key }) => deleted.has(key))) {
      const { reason } = await commit([{ ...step, action: "delete", seen: String(revision) }]);
      if (reason && reason !== CHANGED) throw refusal(reason, "A key that another client had just deleted was restored, and remains.");
      result.written -= 1;
      skip(step, CHANGED);
    }
  }

  /** A transaction that fails is split, until the step that is the cause is alone. */
  async function write(wanted) {
    for (const step of wanted.filter(({ key }) => deleted.has(key))) skip(step, CHANGED);
    const batch = wanted.filter(({ key }) => !deleted.has(key));
    if (!batch.length) return;
    const { reason, revision } = await commit(batch).catch((error) => {
      result.isUncertain = error.wasChange;
      throw error;
    });
    if (!reason) {
      await written(batch, revision);
    } else if (batch.length > 1) {
      await write(batch.slice(0, batch.length >> 1));
      await write(batch.slice(batch.length >> 1));
    } else if (reason === LEASE_ENDED && withoutLease) {
      await write([{ ...batch[0], lease: undefined }]);
    } else {
      skip(batch[0], reason);
    }
  }

  await readDeletes(undefined, signal);
  for (const batch of batches(steps.filter(({ action }) => action !== "skip"))) {
    signal.throwIfAborted();
    await write(batch);
    progress();
  }
}

export const CHANGED = "it changed after the preview";
const LEASE_ENDED = "its lease ended after the preview";

function* batches(steps) {
  let [batch, length] = [[], 0];
  for (const step of steps) {
    const added = 2 * step.key.length + step.value.length;
    if (batch.length === TXN_STEPS || (batch.length && length + added > TXN_LENGTH)) {
      yield batch;
      [batch, length] = [[], 0];
    }
    batch.push(step);
    length += added;
  }
  if (batch.length) yield batch;
}

/** Resolves to {revision}, or to {reason} if nothing was written. */
async function commit(batch) {
  const request = {
    compare: batch.map(({ key, seen }) => ({ key, target: "MOD", result: "EQUAL", mod_revision: seen })),
    success: batch.map(({ action, key, value, lease }) =>
      (action === "delete" ? { request_delete_range: { key } } : { request_put: { key, value, lease } })),
  };
  try {
    const { succeeded, header } = await change("kv/txn", request);
    return succeeded ? { revision: BigInt(header.revision) } : { reason: CHANGED };
  } catch (error) {
    if (error.message === "etcdserver: requested lease not found") return { reason: LEASE_ENDED };
    if (TOO_LARGE.test(error.message) || await isRejection(error)) return { reason: error.message };
    throw error;
  }
}

async function isRejection(error) {
  if (!(error instanceof ApiError)) return false;
  if (!error.message.includes("database space exceeded")) return REJECTIONS.includes(error.code) && !NOT_OF_A_KEY.test(error.message);
  // Without an alarm, it is the quota of one prefix.
  const { alarms } = await call("maintenance/alarm").catch(() => ({}));
  return !alarms?.length;
}

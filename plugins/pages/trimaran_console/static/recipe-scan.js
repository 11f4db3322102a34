// Recipe scan: finds locks, periodic jobs and queues by the shape of their keys, at one revision.
//
// Keys and names are strings with one character for each byte. The command line's recipe_scan.py has the same rules.

import { call } from "./api.js";
import { asText, fromBase64 } from "./bytes.js";
import { scan } from "./search.js";

const SCANNED_MAX = 50_000;
const PERIODIC = ".periodic";
const JOB = /^(.*)\/(jobs|claims|attempts|\.dead|\.failing|(?:retries|delayed)\/(\d{16})\/\d+)\/(0\d{19}-[0-9a-f]{8}(?:-\d{1,13})?)$/s;
const PERMIT = /^(.*)\/\d+--?[0-9a-f]+-of-([1-9]\d{0,18})$/s;
const VALUE = /^(.*)\/(?:(\d{5}\/(?:\+0*)?\d{16})|\d{19})$/s;
/** Folders of a queue that may be large, and that show nothing. */
const SKIPPED = /^(.*\/\.(?:once|moved))\/[0-9a-f-]+$/s;
const PARKED = /^(jobs|retries|delayed)\//;

const compare = (one, other) => (one > other) - (one < other);

export class RecipeScan {
  revision = "0";
  scanned = 0;
  /** The last key that was read, if others follow it. */
  stoppedAt = null;
  periodic = [];
  deadLetters = [];
  /** The jobs that have failed, and will be tried again. */
  failing = [];
  #claims = [];
  #permits = [];
  #queues = new Map();
  /** A job's note and claim come before its other keys. These have "name/id" for each. */
  #noted = new Set();
  #claimed = new Map();
  #now_ms = Date.now();

  constructor(signal) {
    this.signal = signal;
  }

  async read(prefix, start = null) {
    for await (const { kvs, more, revision } of scan(prefix, start, this.revision, false, this.signal)) {
      this.revision = revision;
      for (const kv of kvs) await this.#add(atob(kv.key), kv);
      this.scanned += kvs.length;
      this.stoppedAt = more ? atob(kvs.at(-1).key) : null;
      if (this.scanned >= SCANNED_MAX) return;
      const skipped = SKIPPED.exec(this.stoppedAt ?? "");
      if (skipped) return this.read(prefix, fromBase64(btoa(`${skipped[1]}0`))); // "0" follows "/"
    }
  }

  /** Whether the scan has stopped among the keys of this lock or queue. */
  isCut(name) {
    return this.stoppedAt?.startsWith(`${name}/`);
  }

  /** The holders of each lock or semaphore, and then its waiters in order. Omits one whose holders may not have been read. */
  get claims() {
    return this.#inLine(this.#claims);
  }

  /** The same for read-write locks, and for the semaphores of release 0.9, which have no limit in their keys. */
  get permits() {
    return this.#inLine(this.#permits);
  }

  #inLine(claims) {
    let place = 0;
    return claims.filter(({ name }) => !this.isCut(name))
      .sort((one, other) => compare(one.name, other.name) || compare(one.token, other.token))
      .map((claim, at, all) => {
        place = all[at - 1]?.name === claim.name ? place + 1 : 1;
        return { ...claim, place };
      });
  }

  get queues() {
    return [...this.#queues.values()].sort((one, other) => compare(one.name, other.name) || compare(one.kind, other.kind));
  }

  async value(key) {
    return fromBase64((await this.#first(key)).value);
  }

  /** Any older key under the name blocks a lock, even that of another lock. */
  async holder(name) {
    const oldest = { range_end: btoa(`${name}0`), sort_target: "CREATE", sort_order: "ASCEND", keys_only: true };
    const { key = "", create_revision } = await this.#first(`${name}/`, oldest);
    return { key: atob(key), token: Number(create_revision) };
  }

  /** Whether the claim is among the oldest keys under its name, as many as its limit allows. */
  async holds({ name, place, token, limit }) {
    if (place > limit) return false;
    const older = { key: btoa(`${name}/`), range_end: btoa(`${name}0`), max_create_revision: token - 1, keys_only: true };
    const { kvs = [] } = await call("kv/range", { ...older, revision: this.revision, limit }, { signal: this.signal });
    return kvs.length < limit;
  }

  /** The {attempts, error} of a dead letter or a failing job. A letter that 0.8 has written, or that is parked, has neither. */
  async failure({ name, id }, folder = ".errors") {
    try {
      return JSON.parse(asText(await this.value(`${name}/${folder}/${id}`))) ?? {};
    } catch (error) {
      if (error instanceof SyntaxError) return {};
      throw error;
    }
  }

  async #first(key, options = {}) {
    const { kvs } = await call("kv/range", { key: btoa(key), revision: this.revision, limit: 1, ...options }, { signal: this.signal });
    return kvs?.[0] ?? {};
  }

  async #add(key, kv) {
    const lease = BigInt(kv.lease ?? 0);
    const token = Number(kv.create_revision);
    const [job, permit, value] = [JOB.exec(key), PERMIT.exec(key), VALUE.exec(key)];
    if (key.endsWith(PERIODIC)) this.periodic.push({ key, name: key.slice(0, -PERIODIC.length) });
    else if (job) await this.#addJob(job, kv);
    else if (permit && lease) this.#claims.push({ key, name: permit[1], lease, token, limit: Number(permit[2]) });
    else if (value && !lease) this.#queue(value[1], value[2] ? "priority" : "plain").ready++;
    else if (value && !value[2]) this.#permits.push({ key, name: value[1], lease, token });
    else if (lease && key.endsWith(`/${lease.toString(16)}`)) {
      const name = key.slice(0, key.lastIndexOf("/"));
      if (!name.endsWith(PERIODIC)) this.#claims.push({ key, name, lease, token, limit: 1 });
    }
  }

  async #addJob([key, name, place, due_ms, id], kv) {
    const job = `${name}/${id}`;
    if (place === ".failing") {
      this.#noted.add(job);
    } else if (place === "attempts") { // without this, the note is one that a consumer of 0.9 has left behind
      if (!this.#noted.has(job)) return;
      this.#queue(name, "work").failing++;
      this.failing.push({ name, id });
    } else if (place === "claims") { // parking a dead letter rewrites its claim, with the job's place as the value
      const value = kv.version === "1" ? "" : atob((await this.#first(key)).value ?? "");
      this.#claimed.set(job, value);
    } else {
      const added_ms = id.slice(0, 14); // of 20 digits of nanoseconds
      this.#count({ name, id, key }, place === ".dead", Number(due_ms ?? added_ms), place !== "jobs");
    }
  }

  #count(job, isDead, due_ms, isTimed) {
    const queue = this.#queue(job.name, "work");
    const claim = this.#claimed.get(`${job.name}/${job.id}`);
    if (isDead || PARKED.test(claim ?? "")) {
      queue.dead++;
      this.deadLetters.push(job);
    } else if (claim !== undefined) {
      queue.running++;
    } else if (isTimed && due_ms > this.#now_ms) {
      queue.scheduled++;
    } else {
      queue.ready++;
      queue.age_s = Math.max(queue.age_s, Math.floor((this.#now_ms - due_ms) / 1000));
    }
  }

  #queue(name, kind) {
    const id = `${kind} ${name}`;
    if (!this.#queues.has(id)) this.#queues.set(id, { name, kind, ready: 0, scheduled: 0, running: 0, failing: 0, dead: 0, age_s: kind === "work" ? 0 : null });
    return this.#queues.get(id);
  }
}

// Recipe scan: finds locks, periodic jobs and queues by the shape of their keys, at one revision.
//
// Keys and names are strings with one character for each byte. The command line's recipe_scan.py has the same rules.

import { call } from "./api.js";
import { asText, fromBase64 } from "./bytes.js";
import { scan } from "./search.js";

const SCANNED_MAX = 50_000;
const PERIODIC = ".periodic";
const JOB = /^(.*)\/(jobs|claims|\.dead|(?:retries|delayed)\/\d{16}\/\d+)\/(\d{20}-[0-9a-f]{8})$/s;
const VALUE = /^(.*)\/(?:(\d{5}\/(?:\+0*)?\d{16})|\d{19})$/s;
const PARKED = /^(jobs|retries|delayed)\//;

const compare = (one, other) => (one > other) - (one < other);

export class RecipeScan {
  revision = "0";
  scanned = 0;
  /** The last key that was read, if others follow it. */
  stoppedAt = null;
  periodic = [];
  deadLetters = [];
  #claims = [];
  #permits = [];
  #queues = new Map();

  constructor(signal) {
    this.signal = signal;
  }

  async read(prefix) {
    for await (const { kvs, more, revision } of scan(prefix, null, "0", false, this.signal)) {
      this.revision = revision;
      for (const kv of kvs) await this.#add(atob(kv.key), kv);
      this.scanned += kvs.length;
      this.stoppedAt = more ? atob(kvs.at(-1).key) : null;
      if (this.scanned >= SCANNED_MAX) return;
    }
  }

  /** Whether the scan has stopped among the keys of this lock or queue. */
  isCut(name) {
    return this.stoppedAt?.startsWith(`${name}/`);
  }

  /** Each lock's holder, and then its waiters in order. Omits a lock whose holder may not have been read. */
  get claims() {
    return this.#inLine(this.#claims);
  }

  /** The same for semaphores and read-write locks. */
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

  /** A dead letter's {attempts, error}. One that 0.8 has written, or that is parked, has neither. */
  async failure({ name, id }) {
    try {
      return JSON.parse(asText(await this.value(`${name}/.errors/${id}`))) ?? {};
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
    const [job, value] = [JOB.exec(key), VALUE.exec(key)];
    if (key.endsWith(PERIODIC)) this.periodic.push({ key, name: key.slice(0, -PERIODIC.length) });
    else if (job) await this.#addJob(job, kv);
    else if (value && !lease) this.#queue(value[1], value[2] ? "priority" : "plain").depth++;
    else if (value && !value[2]) this.#permits.push({ key, name: value[1], lease, token: Number(kv.create_revision) });
    else if (lease && key.endsWith(`/${lease.toString(16)}`)) {
      const name = key.slice(0, key.lastIndexOf("/"));
      if (!name.endsWith(PERIODIC)) this.#claims.push({ key, name, lease, token: Number(kv.create_revision) });
    }
  }

  /** Parking a dead letter rewrites its claim, with the job's place as the value. */
  async #addJob([key, name, place, id], kv) {
    const queue = this.#queue(name, "work");
    const claim = place === "claims" && kv.version !== "1" ? atob((await this.#first(key)).value ?? "") : "";
    const isParked = PARKED.test(claim);
    if (isParked) queue.depth--;
    if (isParked || place === ".dead") {
      queue.dead++;
      this.deadLetters.push({ name, id, key: isParked ? `${name}/${claim}` : key });
    } else {
      queue[place === "claims" ? "taken" : "depth"]++;
    }
  }

  #queue(name, kind) {
    const id = `${kind} ${name}`;
    if (!this.#queues.has(id)) this.#queues.set(id, { name, kind, depth: 0, taken: 0, dead: 0 });
    return this.#queues.get(id);
  }
}

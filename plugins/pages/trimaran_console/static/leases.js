// Leases: a page at a time, with their remaining time as a countdown, and the client that renews each.
//
// Invariant: a refresh moves no row, because the pointer may be on its Revoke. A new lease joins the end of the list, and one
// that ends keeps its row until the page is turned.

import { PERMISSION_DENIED, call, change } from "./api.js";
import { fromBase64, keyText, shownKey } from "./bytes.js";
import { Unavailable, client, diagnose } from "./diagnostics.js";
import { button, count, counted, h, hex, leaseId, link, row, table } from "./dom.js";
import { poll } from "./polling.js";
import { guarded, guardedChange } from "./problem.js";
import { refresh } from "./refresh.js";
import { scan } from "./search.js";

const PAGE = 25;
const KEYS_SHOWN = 5;
/** For a user who may not list all leases. */
const SCANNED_MAX = 10_000;
const ASK_PAUSE_MS = 4000;
const SHOW_PAUSE_MS = 250;

export function leases(place, { signal, write, show, home }) {
  const failure = h("div", {});
  const body = h("div", {}, h("p", { class: "quiet" }, "Asking…"));
  place.append(body, failure);
  /** What `findLeases` has last found. */
  let found = null;
  /** The IDs in the order of their rows, and the place of the page's first. */
  let order = [];
  let first = 0;
  /** By ID, for this page: {granted, ends_at, keys, holder}. */
  const lives = new Map();
  let showsHolders = true;
  let loading = new AbortController();

  const pageIds = () => order.slice(first, first + PAGE);

  async function load() {
    loading.abort();
    loading = new AbortController();
    const stop = AbortSignal.any([signal, loading.signal]);
    await guarded(failure, "Leases", async () => {
      found = await findLeases(home, stop);
      arrange();
      const read = await Promise.all(pageIds().filter((ID) => found.keys.has(ID)).map((ID) => readLife(ID, stop)));
      for (const life of read) noteLife(life); // together, so that no row appears above one that is shown
      failure.replaceChildren();
      draw();
      if (showsHolders && lives.size) await readHolders(stop);
    });
  }

  function arrange() {
    const isAlive = (ID) => found.keys.has(ID);
    const before = order.slice(0, first).filter(isAlive);
    const known = new Set(order);
    const added = [...found.keys.keys()].filter((ID) => !known.has(ID)).sort((one, other) => leaseId(one).localeCompare(leaseId(other)));
    const onPage = pageIds().filter((ID) => isAlive(ID) || lives.has(ID));
    order = [...before, ...onPage, ...order.slice(first + PAGE).filter(isAlive), ...added];
    first = before.length;
  }

  function readLife(ID, stop) {
    return call("lease/timetolive", { ID, keys: true }, { signal: stop }).catch(async (error) => {
      if (error.code !== PERMISSION_DENIED) throw error;
      return { ...await call("lease/timetolive", { ID }, { signal: stop }), keys: found.keys.get(ID), hasOthers: true };
    });
  }

  function noteLife({ ID, ...life }) {
    if (!life.grantedTTL) found.keys.delete(ID);
    else lives.set(ID, {
      ...lives.get(ID), granted: Number(life.grantedTTL), ends_at: performance.now() + 1000 * Number(life.TTL ?? 0),
      keys: (life.keys ?? []).sort((one, other) => (atob(one) < atob(other) ? -1 : 1)).map(fromBase64), hasOthers: life.hasOthers,
    });
  }

  /** After the table is shown, because this call waits for every member. */
  async function readHolders(stop) {
    const note = (ID, content) => lives.has(ID) && Object.assign(lives.get(ID), { holder: content });
    try {
      const { leases: reported = [] } = await diagnose("leases", { IDs: [...lives.keys()] }, stop);
      for (const lease of reported) note(lease.ID, lease);
    } catch (error) {
      if (error.name === "AbortError") throw error;
      if (error instanceof Unavailable) showsHolders = false;
      for (const ID of lives.keys()) note(ID, { error });
    }
    draw();
  }

  function turn(by) {
    first = Math.max(0, first + by);
    lives.clear();
    load();
  }

  function draw() {
    const shownIds = pageIds().filter((ID) => lives.has(ID));
    const hasPages = first > 0 || order.length > PAGE;
    const hasEnded = shownIds.some((ID) => !found.keys.has(ID));
    refresh(body,
      table(`${counted(found.keys.size, "lease")}${found.scope}${hasPages ? `, from ${count(first + 1)}` : ""}`,
        ["Lease", "Lives", { name: "Granted", number: true }, "Keys", ...(showsHolders ? ["Client"] : []), ""], shownIds.map(leaseRow)),
      h("div", { class: "bar" },
        button("Previous", () => turn(-PAGE), { hidden: !hasPages, disabled: first === 0 }),
        button("Next", () => turn(PAGE), { hidden: !hasPages, disabled: first + PAGE >= order.length }),
        button("Remove ended leases from the list", () => turn(0), { hidden: !hasEnded })));
  }

  function leaseRow(ID) {
    const { granted, ends_at, keys, hasOthers, holder } = lives.get(ID);
    const isAlive = found.keys.has(ID);
    const left_s = isAlive ? Math.max(0, (ends_at - performance.now()) / 1000) : 0;
    const bar = h("progress", { max: granted, value: left_s, "aria-label": `time remaining for ${leaseId(ID)}` });
    const links = keys.slice(0, KEYS_SHOWN).map((key) => h("div", {}, link(shownKey(key), () => show("keys", { key }))));
    const revoking = button("Revoke", (event) => revoke(ID, event.target.nextElementSibling), { class: "danger", disabled: !isAlive });
    return row([h("code", {}, leaseId(ID)),
      h("div", { class: "bars" }, bar, h("span", { class: "left" }, isAlive ? `${Math.ceil(left_s)} s` : "ended")), { number: `${count(granted)} s` },
      [links, moreKeys(keys, hasOthers)], ...(showsHolders ? [h("span", { class: "holder" }, holder && holderOf(holder))] : []),
      write ? [revoking, h("div", { class: "result", "data-keep": true })] : ""],
    { "data-lease": hex(ID), "data-key": ID, class: isAlive ? null : "ended" });
  }

  async function revoke(ID, notice) {
    if (!lives.has(ID)) return; // its page is being turned
    const { keys, hasOthers } = lives.get(ID);
    const names = [...keys.slice(0, KEYS_SHOWN).map(keyText), moreKeys(keys, hasOthers)].filter((line) => line);
    if (!confirm([`Revoke lease ${leaseId(ID)}, and delete its ${counted(keys.length, "key")}?`, ...names].join("\n"))) return;
    await guardedChange(notice, "Revoke", `Lease ${leaseId(ID)}`, async () => {
      await change("lease/revoke", { ID });
      notice.replaceChildren(h("span", { class: "good", role: "status" }, "Revoked."));
      await load();
    });
  }

  poll(load, ASK_PAUSE_MS, signal);
  // While a page is being loaded, `lives` may be empty.
  poll(() => lives.size && draw(), SHOW_PAUSE_MS, signal);
}

/** Resolves to {keys, scope}: a map with each lease's ID, and the keys that led to it; and words for what it covers. */
async function findLeases(home, signal) {
  try {
    const { leases: all = [] } = await call("lease/leases", {}, { signal });
    return { keys: new Map(all.map(({ ID }) => [ID, []])), scope: "" };
  } catch (error) {
    if (error.code !== PERMISSION_DENIED) throw error;
  }
  const keys = new Map();
  let scanned = 0;
  for await (const { kvs, more } of scan(home, null, "0", false, signal)) {
    for (const { key, lease } of kvs.filter((kv) => kv.lease)) {
      if (!keys.has(lease)) keys.set(lease, []);
      keys.get(lease).push(key);
    }
    scanned += kvs.length;
    if (more && scanned >= SCANNED_MAX) return { keys, scope: ` of the first ${count(scanned)} keys under ${keyText(home)}` };
  }
  return { keys, scope: ` of keys under ${keyText(home)}` };
}

function moreKeys(keys, hasOthers) {
  const more = keys.length > KEYS_SHOWN ? `and ${count(keys.length - KEYS_SHOWN)} more` : "";
  return [more, hasOthers ? "and keys that you may not read" : ""].filter((words) => words).join(", ");
}

function holderOf(lease) {
  if (lease.error || !lease.member_id) return h("span", { class: "quiet" }, lease.error?.message ?? "unknown");
  const idle = count(Math.floor(Number(lease.idle_milliseconds ?? 0) / 1000));
  return [client(lease.address, lease.user), h("span", { class: "quiet" }, ` ${lease.is_renewed ? "renewed" : "granted"} ${idle} s ago`)];
}

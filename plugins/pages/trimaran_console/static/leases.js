// Leases: a page at a time, with their remaining time as a countdown, and the client that renews each.

import { call, change } from "./api.js";
import { fromBase64, shown } from "./bytes.js";
import { Unavailable, client, diagnose } from "./diagnostics.js";
import { button, count, counted, h, hex, leaseId, link, row, table } from "./dom.js";
import { poll } from "./polling.js";
import { guarded, guardedChange } from "./problem.js";

const PAGE = 25;
const KEYS_SHOWN = 5;
const ASK_PAUSE_MS = 4000;
const SHOW_PAUSE_MS = 250;

export function leases(place, { signal, write, show }) {
  const body = h("div", {}, h("p", { class: "quiet" }, "Asking…"));
  const notice = h("div", {});
  place.append(body, notice);
  let first = 0;
  /** The countdowns: {fetched_at, ttl, granted, bar, left}. */
  let clocks = [];
  /** The cell for each lease's client, by ID; null if the member does not tell this user. */
  let holders = new Map();

  async function load() {
    const { leases: list = [] } = await call("lease/leases", {}, { signal });
    first = Math.max(0, Math.min(first, Math.floor((list.length - 1) / PAGE) * PAGE));
    const page = list.slice(first, first + PAGE);
    const lives = await Promise.all(page.map(({ ID }) => call("lease/timetolive", { ID, keys: true }, { signal })));
    clocks = [];
    const living = lives.filter((life) => Number(life.TTL ?? 0) >= 0 && life.grantedTTL);
    holders &&= new Map(living.map(({ ID }) => [ID, holders.get(ID) ?? h("span", { class: "holder" })]));
    const rows = living.map(leaseRow);
    const many = list.length > PAGE;
    body.replaceChildren(
      table(`${counted(list.length, "lease")}${many ? `, from ${count(first + 1)}` : ""}`,
        ["Lease", "Lives", { name: "Granted", number: true }, "Keys", ...(holders ? ["Client"] : []), ""], rows),
      many ? h("div", { class: "bar" },
        button("Previous", () => turn(-PAGE), { disabled: first === 0 }),
        button("Next", () => turn(PAGE), { disabled: first + PAGE >= list.length })) : "");
    tick();
    if (holders?.size) await loadHolders();
  }

  /** After the table is shown, because this call waits for every member. */
  async function loadHolders() {
    try {
      const { leases: found = [] } = await diagnose("leases", { IDs: [...holders.keys()] }, signal);
      for (const lease of found) holders?.get(lease.ID)?.replaceChildren(...holder(lease));
    } catch (error) {
      if (error.name === "AbortError") throw error;
      if (error instanceof Unavailable) {
        holders = null;
        await load();
      } else {
        for (const cell of holders?.values() ?? []) cell.replaceChildren(h("span", { class: "quiet" }, error.message));
      }
    }
  }

  function turn(by) {
    first += by;
    guarded(body, "Leases", load);
  }

  function leaseRow(life) {
    const granted = Number(life.grantedTTL);
    const bar = h("progress", { max: granted, value: Number(life.TTL ?? 0), "aria-label": `time remaining for ${leaseId(life.ID)}` });
    const left = h("span", { class: "left" });
    clocks.push({ fetched_at: performance.now(), ttl: Number(life.TTL ?? 0), bar, left });
    const attached = (life.keys ?? []).map(fromBase64);
    const links = attached.slice(0, KEYS_SHOWN).map((key) =>
      h("div", {}, link(shown(key, { line: true, bytes_max: 200 }), () => show("keys", { key }))));
    return row([h("code", {}, leaseId(life.ID)), h("div", { class: "bars" }, bar, left), { number: `${count(granted)} s` },
      [links, attached.length > KEYS_SHOWN ? `and ${count(attached.length - KEYS_SHOWN)} more` : ""],
      ...(holders ? [holders.get(life.ID)] : []),
      write ? button("Revoke", () => revoke(life, attached.length), { class: "danger" }) : ""], { "data-lease": hex(life.ID) });
  }

  async function revoke(life, keys) {
    if (!confirm(`Revoke lease ${leaseId(life.ID)}, and delete its ${counted(keys, "key")}?`)) return;
    await guardedChange(notice, "Revoke", `Lease ${leaseId(life.ID)}`, async () => {
      await change("lease/revoke", { ID: life.ID });
      await load();
    });
  }

  function tick() {
    for (const { fetched_at, ttl, bar, left } of clocks) {
      const seconds = Math.max(0, ttl - (performance.now() - fetched_at) / 1000);
      bar.value = seconds;
      left.textContent = `${Math.ceil(seconds)} s`;
    }
  }

  poll(() => guarded(body, "Leases", load), ASK_PAUSE_MS, signal);
  poll(tick, SHOW_PAUSE_MS, signal);
}

function holder(lease) {
  if (!lease.member_id) return [h("span", { class: "quiet" }, "unknown")];
  const idle = count(Math.floor(Number(lease.idle_milliseconds ?? 0) / 1000));
  return [client(lease.address, lease.user), h("span", { class: "quiet" }, ` ${lease.is_renewed ? "renewed" : "granted"} ${idle} s ago`)];
}

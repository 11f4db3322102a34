// Alarms: the active ones, what each forbids, and how to resolve it.

import { call, change } from "./api.js";
import { button, h, hex, row, table } from "./dom.js";
import { poll } from "./polling.js";
import { guarded, guardedChange } from "./problem.js";
import { refresh } from "./refresh.js";

const PAUSE_MS = 2000;
export const MEANINGS = {
  NOSPACE: "The quota is reached: writes that need space are rejected. Delete keys, or raise the quota. If the members keep all history, also compact, and then disarm it.",
  CORRUPT: "A member's data differs from the others': writes are rejected. Stop that member and rejoin it empty.",
};

export function alarms(place, { signal, write }) {
  const body = h("div", {}, h("p", { class: "quiet" }, "Asking…"));
  const notice = h("div", {});
  place.append(body, notice);

  async function load() {
    const [{ alarms: active = [] }, { members = [] }] = await Promise.all([
      call("maintenance/alarm", {}, { signal }), call("cluster/member/list", {}, { signal })]);
    const names = new Map(members.map((member) => [member.ID, member.name]));
    refresh(body, active.length === 0
      ? h("p", { class: "good", role: "status" }, "No alarms.")
      : table(`${active.length} active`, ["Alarm", "Member", "What it means", ""],
        active.map((alarm) => alarmRow(alarm, names))));
  }

  function alarmRow(alarm, names) {
    const id = alarm.memberID ?? "0";
    return row([h("strong", { class: "bad" }, String(alarm.alarm)), `${names.get(id) ?? ""} ${hex(id)}`,
      MEANINGS[alarm.alarm] ?? "An alarm type that this version does not know.",
      write ? button("Disarm", () => guardedChange(notice, "Disarm", `Alarm ${alarm.alarm} of ${hex(id)}`, async () => {
        await change("maintenance/alarm", { action: "DEACTIVATE", memberID: id, alarm: alarm.alarm });
        await load();
      }), { class: "danger" }) : ""], { "data-key": `${alarm.alarm} ${id}` });
  }

  poll(() => guarded(body, "Alarms", load), PAUSE_MS, signal);
}

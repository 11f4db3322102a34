// Alarms: the active ones, what each forbids, and how to resolve it.

import { call } from "./api.js";
import { button, h, hex, row, table } from "./dom.js";
import { poll } from "./polling.js";
import { guarded } from "./problem.js";

const PAUSE_MS = 2000;
const MEANINGS = {
  NOSPACE: "The quota is reached: writes that need room are refused. Compact, defragment every member, then end the alarm.",
  CORRUPT: "This member stores something else than the others: writes are refused. Stop it, and rejoin it empty.",
};

export function alarms(place, { signal, write }) {
  const body = h("div", {}, h("p", { class: "quiet" }, "Asking…"));
  const said = h("div", {});
  place.append(body, said);

  async function load() {
    const [{ alarms: active = [] }, { members = [] }] = await Promise.all([
      call("maintenance/alarm", {}, { signal }), call("cluster/member/list", {}, { signal })]);
    const names = new Map(members.map((member) => [member.ID, member.name]));
    body.replaceChildren(active.length === 0
      ? h("p", { class: "good", role: "status" }, "No alarms.")
      : table(`${active.length} active`, ["Alarm", "Of member", "What it means", ""],
        active.map((alarm) => alarmRow(alarm, names))));
  }

  function alarmRow(alarm, names) {
    const id = alarm.memberID ?? "0";
    return row([h("strong", { class: "bad" }, String(alarm.alarm)), `${names.get(id) ?? ""} ${hex(id)}`,
      MEANINGS[alarm.alarm] ?? "An alarm of another version.",
      write ? button("End it", () => guarded(said, "Alarm", async () => {
        said.replaceChildren();
        await call("maintenance/alarm", { action: "DEACTIVATE", memberID: id, alarm: alarm.alarm });
        await load();
      }), { class: "danger" }) : ""]);
  }

  poll(() => guarded(body, "Alarms", load), PAUSE_MS, signal);
}

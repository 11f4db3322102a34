// The banner above every view: lost contact, unreachable members, a missing leader, and active alarms.

import { MEANINGS } from "./alarms.js";
import { call } from "./api.js";
import { heardAt, promptly } from "./contact.js";
import { clockTime, h, hex } from "./dom.js";
import { status } from "./members.js";
import { poll } from "./polling.js";

const PAUSE_MS = 3000;
const CONTACT_PAUSE_MS = 1000;
/** gRPC's DEADLINE_EXCEEDED and UNAVAILABLE. Other errors, such as a denied permission, do not mean that a member is down. */
const UNREACHABLE = [4, 14];

/** Keep `banner`, and the alarm count in `badge`, up to date until `signal`. */
export function watchHealth(banner, badge, signal) {
  const findings = { Members: [], Alarms: [] };
  let rendered = "";
  let hasContact = true;

  function render() {
    const lines = hasContact ? Object.entries(findings).flatMap(([view, found]) => found.map((text) => [text, view]))
      : [[`No contact with this member: nothing on this page is newer than ${clockTime(heardAt)}. The console keeps retrying.`]];
    // Screen readers announce an alert again whenever it is replaced.
    if (JSON.stringify(lines) === rendered) return;
    rendered = JSON.stringify(lines);
    banner.hidden = lines.length === 0;
    banner.replaceChildren(...lines.map(([text, view]) =>
      h("p", {}, text, view && [" ", h("a", { href: `#${view.toLowerCase()}` }, `See ${view}`)])));
  }

  poll(async () => {
    // Even a refusal shows that the member is there.
    hasContact = await promptly(call("cluster/member/list", {}, { signal })).then(() => true, (error) => error.code !== 0);
    if (!signal.aborted) render();
  }, CONTACT_PAUSE_MS, signal);

  // Each check has its own loop, because listing alarms blocks while there is no quorum.
  for (const [view, check] of [["Members", checkMembers], ["Alarms", checkAlarms]]) {
    poll(async () => {
      findings[view] = await check(signal, badge).catch((error) => [`Cannot check ${view.toLowerCase()}: ${error.message}.`]);
      if (!signal.aborted) render();
    }, PAUSE_MS, signal);
  }
}

async function checkMembers(signal) {
  const { members = [], header } = await call("cluster/member/list", {}, { signal });
  const statuses = await Promise.all(members.map((member) => status(member, signal)));
  const down = members.filter((_, at) => UNREACHABLE.includes(statuses[at].error?.code))
    .map((member) => member.name || hex(member.ID)).sort();
  const own = statuses[members.findIndex((member) => member.ID === header.member_id)];
  const found = [];
  if (own && !own.error && !Number(own.leader ?? 0)) found.push("There is no leader: writes and linearizable reads fail.");
  if (down.length === 1) found.push(`Member ${down[0]} is unreachable.`);
  if (down.length > 1) found.push(`Members ${down.join(", ")} are unreachable.`);
  return found;
}

async function checkAlarms(signal, badge) {
  const { alarms = [] } = await call("maintenance/alarm", {}, { signal });
  badge.textContent = String(alarms.length);
  badge.hidden = alarms.length === 0;
  return [...new Set(alarms.map(({ alarm }) => alarm))].map((alarm) => `A ${alarm} alarm is active. ${MEANINGS[alarm] ?? ""}`);
}

// The banner above every view: lost contact, unreachable members, a missing leader, and active alarms.

import { MEANINGS } from "./alarms.js";
import { cluster, memberTroubles, onCluster } from "./cluster.js";
import { heardAt } from "./contact.js";
import { clockTime, h } from "./dom.js";
import { refresh } from "./refresh.js";

/** Keep `banner`, and the alarm count in `badge`, up to date until `signal`. */
export function showTroubles(banner, badge, signal) {
  onCluster(() => {
    const lines = troubles();
    banner.hidden = lines.length === 0;
    refresh(banner, lines.map(([text, view]) => h("p", {}, text, view && [" ", h("a", { href: `#${view.toLowerCase()}` }, `See ${view}`)])));
    badge.textContent = String(cluster.alarms.length);
    badge.hidden = cluster.alarms.length === 0;
  }, signal);
}

/** The banner's lines, each as [text, the view that has more]. */
export function troubles() {
  // Even a refusal shows that the member is there.
  if (cluster.error?.code === 0) {
    return [[`No contact with this member: nothing on this page is newer than ${clockTime(heardAt)}. The console keeps retrying.`]];
  }
  return [...memberTroubles().map((text) => [text, "Members"]), ...alarmTroubles().map((text) => [text, "Alarms"])];
}

function alarmTroubles() {
  if (cluster.alarmsError) return [`Cannot check alarms: ${cluster.alarmsError.message}.`];
  return [...new Set(cluster.alarms.map(({ alarm }) => alarm))].map((alarm) => `A ${alarm} alarm is active. ${MEANINGS[alarm] ?? ""}`);
}

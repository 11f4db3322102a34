// Times: typed times, displayed times, and the member's mapping between times and revisions.
//
// As on the command line, a time without a zone is local, and stands for the beginning of its second.

import { call } from "./api.js";
import { refusal } from "./problem.js";

const UNITS_S = { s: 1, m: 60, h: 3600, d: 86400, w: 604800 };
const AGE_PART = /(\d+(?:\.\d+)?) ?([smhdw]) ?/g;
const ISO = /^(\d{4}-\d\d-\d\d)(?:[T ](\d\d:\d\d(?::\d\d(?:\.\d+)?)?) ?(Z|[+-]\d\d:\d\d)?)?$/;
/** The members' clocks may differ by this much without a warning. */
const SKEW_S = 5;
const REVISIONS_PER_CALL = 1000;
const PERMISSION_DENIED = 7;

/** Unix seconds of an age such as 1h30m, or of ISO 8601. */
function parseTime(text, now) {
  if (text && !text.replace(AGE_PART, "")) {
    return Math.floor([...text.matchAll(AGE_PART)].reduce((left, [, number, unit]) => left - number * UNITS_S[unit], now));
  }
  const [, day, time = "00:00", zone = ""] = text.toUpperCase().match(ISO) ?? [];
  const ms = day ? Date.parse(`${day}T${time}${zone}`) : NaN;
  // Date.parse turns February 30 into a day in March.
  if (Number.isNaN(ms) || !new Date(day).toISOString().startsWith(day)) {
    throw refusal(`${text} is not a valid time`, `Use an age such as 10m, 1h30m or 2d, or a time such as ${formatTime(now)}.`);
  }
  return Math.floor(ms / 1000);
}

/** ISO 8601 in the local zone, with its offset. */
export function formatTime(second) {
  const offset = -new Date(second * 1000).getTimezoneOffset();
  const local = new Date((second + offset * 60) * 1000).toISOString().slice(0, 19);
  const clock = new Date(Math.abs(offset) * 60_000).toISOString().slice(11, 16);
  return offset === 0 ? `${local}Z` : `${local}${offset < 0 ? "-" : "+"}${clock}`;
}

/** Resolves to {revision, warning}: the last revision before a typed time. Ages count from the member's clock. */
export async function revisionAt(text, signal) {
  const clock = await call("history/times", {}, { signal });
  if (!clock.recording) throw refusal("times are not recorded before cluster version 3.7.3", "Choose a revision instead.");
  const [now, newest] = [Number(clock.now), Number(clock.newest_second ?? 0)];
  const second = Math.max(parseTime(text.trim(), now), 1);
  if (second > Math.max(now, newest) + SKEW_S) {
    throw refusal(`${text} is in the future`, `The member's clock shows ${formatTime(now)}.`);
  }
  const found = await call("history/times", { second: String(second) }, { signal });
  if (!found.revision) {
    const oldest = found.oldest_second ? `The oldest available time is ${formatTime(Number(found.oldest_second))}. ` : "";
    throw refusal(`no revision is available for ${formatTime(second)}`,
      `${oldest}The oldest revision is ${found.oldest_revision}. Older keys are in the backups: see docs/backup.md.`);
  }
  const warning = newest > now + SKEW_S
    ? `The latest revisions have the time ${formatTime(newest)}, which is in the future: a clock is or was wrong, so use revisions.` : "";
  return { revision: found.revision, warning };
}

/** The displayed time of each revision; "" where it is unknown. */
export async function timesOf(revisions, signal) {
  const times = [];
  for (let at = 0; at < revisions.length; at += REVISIONS_PER_CALL) {
    const asked = revisions.slice(at, at + REVISIONS_PER_CALL).map(String);
    const { seconds } = await call("history/times", { revisions: asked }, { signal }).catch((error) => {
      if (error.code !== PERMISSION_DENIED) throw error;
      return { seconds: asked.map(() => "0") }; // an authorizer may allow nothing but keys
    });
    times.push(...seconds.map((second) => (second === "0" ? "" : formatTime(Number(second)))));
  }
  return times;
}

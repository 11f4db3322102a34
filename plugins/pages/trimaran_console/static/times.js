// Times: typed times, displayed times, and the member's mapping between times and revisions.
//
// As on the command line, a time without a zone is local, and stands for the beginning of its second.

import { PERMISSION_DENIED, call } from "./api.js";
import { refusal } from "./problem.js";

const UNITS_S = { ns: 1e-9, us: 1e-6, "\u00b5s": 1e-6, ms: 1e-3, s: 1, m: 60, h: 3600, d: 86400, w: 604800 };
const AGE_PART = new RegExp(`(\\d+(?:\\.\\d+)?) ?(${Object.keys(UNITS_S).join("|")}) ?`, "g");
const DATE = /^(\d{4})-?(\d\d)-?(\d\d)(?:$|[T _](?=\d))/;
const CLOCK = /^([01]\d|2[0-3]|\d(?=:)):?([0-5]\d)(?::?([0-5]\d)(?:[.,]\d+)?)? ?(Z|UTC|GMT|([+-])([01]\d|2[0-3])(?::?([0-5]\d))?(?: [A-Z]+)?)?$/;
const MISTAKES = [
  [/^\d+$/, "For an age, add a unit. For Unix seconds, begin with @."],
  [/^\d{4}-\d\d-\d\d ?(Z|UTC|GMT|[+-][\d:]+)$/, "A zone needs a time of day before it, as in 2026-03-14 00:00 +0900."],
  [/^([\d-]{10}[T ])?\d\d?(:\d\d)?([.,H-]\d\d?)+($|[Z +])/, "Write the time of day with colons, as in 10:26, and a date as 2026-03-14."],
];
/** 9999-01-01 */
const SECOND_MAX = 253370764800;
/** The members' clocks may differ by this much without a warning. */
const SKEW_S = 5;
const REVISIONS_PER_CALL = 1000;

/** Unix seconds of a typed time. The syntax is that of trimaran_support/times.py, and one table tests both. */
export function parseTime(typed, now) {
  const text = typed.trim().replace(/\s+/g, " ");
  const age = text.replace(/^-| ago$/g, "");
  let second;
  if (age && !age.replace(AGE_PART, "")) {
    second = [...age.matchAll(AGE_PART)].reduce((left, [, number, unit]) => left - number * UNITS_S[unit], now);
  } else {
    second = /^@\d+(\.\d+)?$/.test(text) ? Number(text.slice(1)) : absolute(text.toUpperCase(), now);
  }
  if (Number.isNaN(second)) {
    const advice = MISTAKES.find(([form]) => form.test(text.toUpperCase()))?.[1];
    throw refusal(`${text} is not a valid time`, advice ?? `Use ISO 8601, such as ${formatTime(now)}, or an age, such as 10m, 1h30m or 2d.`);
  }
  if (second < 0 || second > SECOND_MAX) throw refusal(`${text} is out of range`, "A time must be between the years 1970 and 9998.");
  return Math.floor(second);
}

/** NaN if the text is invalid. */
function absolute(text, now) {
  const date = text.match(DATE);
  const clock = (date ? text.slice(date[0].length) || "00:00" : text).match(CLOCK);
  if (!clock || /^\d+$/.test(text) || !(date || /^\d\d?:/.test(text))) return NaN;
  const [, hour, minute, second = 0, zone, sign, zoneHours = 0, zoneMinutes = 0] = clock;
  const offsetAt = (at) => (zone ? (sign === "-" ? -60 : 60) * (zoneHours * 60 + Number(zoneMinutes)) : -60 * new Date(at * 1000).getTimezoneOffset());
  const day = date ? date.slice(1).join("-") : new Date((now + offsetAt(now)) * 1000).toISOString().slice(0, 10);
  if (!new Date(day).toJSON()?.startsWith(day)) return NaN; // Date turns February 30 into a day in March
  const shown = Date.parse(day) / 1000 + hour * 3600 + minute * 60 + Number(second);
  const candidates = [...new Set([shown - offsetAt(shown - UNITS_S.d), shown - offsetAt(shown + UNITS_S.d)])];
  const fitting = candidates.filter((at) => at + offsetAt(at) === shown);
  if (fitting.length === 1) return fitting[0];
  throw refusal(`${text} is ambiguous, because the local clocks changed then`, `Write ${candidates.map(formatTime).join(" or ")}.`);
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
  const [now, newest] = [Number(clock.now), Number(clock.newest_second ?? 0)];
  const second = Math.max(parseTime(text, now), 1);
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

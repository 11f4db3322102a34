// Health: the findings of `trimaran doctor`, and the state of the backup. The member applies the rules.

import { troubles } from "./banner.js";
import { escaped } from "./bytes.js";
import { onCluster } from "./cluster.js";
import { Unavailable, plain, report } from "./diagnostics.js";
import { counted, h, withCode } from "./dom.js";
import { poll } from "./polling.js";
import { guarded } from "./problem.js";
import { refresh } from "./refresh.js";

const PAUSE_MS = 10_000;

/** An element that updates itself until `signal`, or until the member refuses the call. */
export function health(signal) {
  const place = h("div", { id: "health" }, h("p", { class: "quiet" }, "Checking the cluster…"));
  let latest = null;
  let isRefused = false;
  const draw = () => latest && refresh(place, parts(latest));

  async function check() {
    try {
      latest = await report("Health", signal);
      draw();
    } catch (error) {
      latest = null;
      if (!(error instanceof Unavailable)) throw error;
      isRefused = true;
      place.replaceChildren(h("p", { class: "quiet" }, `Problems and backup are not shown (${error.message}). ${error.advice}`));
    }
  }

  onCluster(draw, signal);
  poll(() => isRefused || guarded(place, "Health", check), PAUSE_MS, signal);
  return place;
}

function parts(checked) {
  return [h("p", {}, summary(checked), " ", plain(backupState(checked.backup))), ...checked.findings.map(finding),
    ...checked.not_checked.map((text) => h("p", { class: "quiet" }, "Not checked: ", plain(text)))];
}

function summary({ findings, members, not_checked }) {
  if (findings.length) return h("strong", { class: "bad" }, `${counted(findings.length, "problem")} found.`);
  // The banner is more recent than the last check.
  if (troubles().length) return h("strong", { class: "bad" }, "See the banner above. The findings follow with the next check.");
  return h("strong", { class: "good" }, `No problems found${not_checked.length ? " in what could be checked" : ""} on ${counted(members, "member")}.`);
}

function finding({ check, severity, summary, evidence, next_step }) {
  return h("div", { class: `finding ${severity}` },
    h("strong", {}, `${severity.toUpperCase()}: `, plain(summary)), ` [${check}]`,
    h("div", {}, "Evidence: ", withCode(evidence, escaped)), h("div", {}, "Next: ", withCode(next_step, escaped)));
}

function backupState(backup) {
  if (!backup) return "Continuous backup is off: set --backup-url to turn it on.";
  if (!backup.member) return "The backup is configured, but no leader reports that it is running.";
  const failures = backup.has_failed ? " Recent attempts have failed." : "";
  if (backup.age_s === null) return `The backup has not been updated by ${backup.member} yet.${failures}`;
  return `The backup was updated ${age(backup.age_s)} ago by ${backup.member}.${failures}`;
}

function age(seconds) {
  const [unit, length] = [["day", 86400], ["hour", 3600], ["minute", 60]].find(([, each]) => seconds >= 2 * each) ?? ["second", 1];
  return counted(Math.max(0, Math.round(seconds / length)), unit);
}

// The panel of a revert: its options, its preview, the confirmation and the outcome.
//
// The member does both steps with the client's `revert`. The second gets the revision that the first has seen, and skips each
// key that has changed since. So it writes nothing that the preview has not counted.

import { fromBase64, keyText, shown, shownKey, toBase64 } from "./bytes.js";
import { inMember } from "./diagnostics.js";
import { button, count, counted, h, row, table, withCode } from "./dom.js";
import { guarded, lateReporter, problem, refusal } from "./problem.js";

const STEPS_LISTED = 100;
const UNFINISHED = "Some keys may have been written. Finish this revert to do the rest.";

/** Fill `place`. `changed()` is called after the writes. */
export function revertPanel(place, { key, isPrefix }, revision, { signal, write }, changed) {
  const deletedOnly = h("input", { type: "checkbox", name: "deleted-only", onchange: preview });
  const withoutLease = h("input", { type: "checkbox", name: "without-lease", onchange: preview });
  const body = h("div", { id: "revert" });
  const isAll = isPrefix && key.length === 0;
  const what = () => (isAll ? "all keys" : [isPrefix ? "the prefix " : "", shownKey(key)]);
  let previewing = new AbortController();

  // The revision of an unfinished revert's preview outlives the panel and a reload.
  const unfinished = `revert ${revision} ${isPrefix} ${toBase64(key)}`;

  function startAgain() {
    sessionStorage.removeItem(unfinished);
    preview();
  }

  async function preview() {
    previewing.abort();
    previewing = new AbortController();
    const request = {
      key: toBase64(key), prefix: isPrefix, revision, deleted_only: deletedOnly.checked, without_lease: withoutLease.checked,
      seen_revision: sessionStorage.getItem(unfinished) ?? "0",
    };
    const isFinishing = request.seen_revision !== "0";
    body.replaceChildren(h("p", { class: "quiet" }, "Comparing…"));
    await guarded(body, "Preview", async () => {
      const planned = await inMember("PreviewRevert", request, AbortSignal.any([signal, previewing.signal]));
      const confirmation = write
        ? button(`Apply ${counted(planned.writes, "change")}`, () => run(request, planned), { class: "danger" })
        : h("span", { class: "quiet" }, withCode("This console is read-only: use `trimaran revert` to apply these changes."));
      body.replaceChildren(...summary(planned, request, isFinishing),
        h("div", { class: "bar" }, planned.writes ? confirmation : "", isFinishing ? button("New preview", startAgain) : ""),
        planned.steps.length ? stepTable(planned) : "");
    });
    if (isFinishing && body.querySelector(".problem")) body.append(button("New preview", startAgain));
  }

  async function run(request, { writes, seen_revision }) {
    const keys = isPrefix ? `${counted(writes, "key")} ${isAll ? "of the whole store" : `under ${keyText(key)}`}` : `the key ${keyText(key)}`;
    if (!confirm(`Revert ${keys} to revision ${revision}?`)) return;
    const report = lateReporter();
    deletedOnly.disabled = withoutLease.disabled = true;
    body.replaceChildren(h("p", { role: "status" }, `Writing ${counted(writes, "key")}. Closing this page stops the revert.`));
    sessionStorage.setItem(unfinished, seen_revision);
    await guarded(body, "Revert", async () => {
      const result = await inMember("Revert", { ...request, seen_revision, writes }).catch((error) => {
        if (!error.wasChange && request.seen_revision === "0") sessionStorage.removeItem(unfinished); // nothing was written
        throw error.wasChange ? refusal(error.message, `${UNFINISHED} The store was at revision ${seen_revision} before.`) : error;
      });
      if (result.is_complete) sessionStorage.removeItem(unfinished);
      body.replaceChildren(...outcome(result, writes, request.seen_revision === "0"));
    });
    if (signal.aborted) {
      report(h("div", { class: "problem", role: "alert" }, "You have left a revert of ", what(), ". ", [...body.children]));
      return;
    }
    body.append(h("div", { class: "bar" }, button(sessionStorage.getItem(unfinished) ? "Finish this revert" : "New preview", preview)));
    deletedOnly.disabled = withoutLease.disabled = false;
    changed();
  }

  place.replaceChildren(h("h3", {}, "Revert ", what(), ` to revision ${count(revision)}`),
    h("div", { class: "bar" }, h("label", {}, deletedOnly, "Only restore deleted keys"),
      h("label", {}, withoutLease, "Put keys whose lease has ended, without a lease")), body);
  preview();
}

function summary(planned, { without_lease, seen_revision }, isFinishing) {
  const { writes, restore, overwrite, locks, lease_ended, changed } = planned;
  const fate = without_lease ? "put without one: such keys never expire" : "skipped";
  return [
    isFinishing ? h("p", {}, `This finishes the revert that was previewed at revision ${seen_revision}: ${counted(changed, "key")} changed since, and will be skipped.`) : "",
    h("p", {}, writes ? `${count(restore)} to restore, ${count(overwrite)} to overwrite, ${count(planned.delete)} to delete.` : "Nothing to change."),
    locks ? h("p", {}, `${counted(locks, "key")} of locks or claims will be skipped.`) : "",
    lease_ended ? h("p", { class: "warn" }, `${counted(lease_ended, "key")} had a lease that has ended, and will be ${fate}.`) : ""];
}

function outcome({ written, skipped, skipped_keys, undo_revision, error }, writes, isFirstRun) {
  const undone = isFirstRun ? "this" : "this run, but no earlier one";
  return [
    error ? problem(refusal(error, UNFINISHED), "Revert") : "",
    h("p", { role: "status" }, `Reverted ${error ? "at least " : ""}${count(written)} of ${counted(writes, "key")}.`,
      undo_revision === "0" ? "" : ` To undo ${undone}, revert to revision ${undo_revision}.`),
    skipped ? table(caption(skipped_keys, skipped, "skipped key"), ["Key", "Reason"],
      skipped_keys.map(({ key, reason }) => row([shownKey(fromBase64(key)), reason]))) : ""];
}

function stepTable({ steps }) {
  return table(steps.length < STEPS_LISTED ? counted(steps.length, "key") : `The first ${STEPS_LISTED} keys`, ["Change", "Key", "Value"], steps.map(({ action, key, value }) =>
    row([h("span", { class: action === "delete" ? "bad" : null }, action), shownKey(fromBase64(key)),
      action === "delete" ? "" : shown(fromBase64(value), { line: true })])));
}

function caption(listed, total, noun) {
  return `${total > listed.length ? `The first ${listed.length} of ` : ""}${counted(total, noun)}`;
}

// The panel of a revert: its options, its preview, the confirmation and the outcome.

import { fromBase64, shown, toBase64 } from "./bytes.js";
import { button, count, counted, h, row, table, withCode } from "./dom.js";
import { guarded, lateReporter } from "./problem.js";
import { apply, CHANGED, plan } from "./revert-plan.js";

const ROWS = 100;

/** Fill `place`. `keys` is {key, isPrefix}; `changed()` is called after the writes. */
export function revertPanel(place, keys, revision, { signal, write }, changed) {
  const deletedOnly = h("input", { type: "checkbox", name: "deleted-only", onchange: preview });
  const withoutLease = h("input", { type: "checkbox", name: "without-lease", onchange: preview });
  const body = h("div", { id: "revert" });
  let previewing = new AbortController();
  signal.addEventListener("abort", () => previewing.abort());

  // The revision of an unfinished revert's preview outlives the panel and a reload.
  const unfinished = `revert ${revision} ${keys.isPrefix} ${toBase64(keys.key)}`;

  function startAgain() {
    sessionStorage.removeItem(unfinished);
    preview();
  }

  async function preview() {
    previewing.abort();
    previewing = new AbortController();
    const stop = previewing.signal;
    const seenRevision = sessionStorage.getItem(unfinished);
    const options = { deletedOnly: deletedOnly.checked, withoutLease: withoutLease.checked, seenRevision };
    body.replaceChildren(h("p", { class: "quiet" }, "Comparing…"));
    await guarded(body, "Preview", async () => {
      const planned = await plan(keys, revision, options, stop);
      const writes = planned.steps.filter(({ action }) => action !== "skip").length;
      const confirmation = write
        ? button(`Apply ${counted(writes, "change")}`, () => run(planned, options, writes), { class: "danger" })
        : h("span", { class: "quiet" }, withCode("This console is read-only: use `trimaran revert` to apply these changes."));
      body.replaceChildren(...summary(planned.steps, writes, options),
        h("div", { class: "bar" }, writes ? confirmation : "", seenRevision ? button("New preview", startAgain) : ""),
        planned.steps.length ? stepTable(planned.steps) : "");
    });
  }

  async function run(planned, options, writes) {
    if (!confirm(`Revert ${counted(writes, "key")} to revision ${revision}?`)) return;
    const result = { written: 0, skipped: [], undo: null };
    const report = lateReporter();
    const [status, failure] = [h("p", { role: "status" }), h("div", {})];
    const done = () => `${count(result.written)} of ${counted(writes, "key")}`;
    const progress = () => status.replaceChildren(`Writing: ${done()}. Leaving this panel stops the revert.`);
    deletedOnly.disabled = withoutLease.disabled = true;
    body.replaceChildren(failure, status);
    progress();
    await guarded(failure, "Revert", async () => {
      sessionStorage.setItem(unfinished, planned.previewed);
      await apply(keys, planned, options, result, progress, signal);
      if (!result.skipped.some(({ reason }) => reason !== CHANGED)) sessionStorage.removeItem(unfinished);
    });
    const undone = options.seenRevision ? "this run, but no earlier one" : "this";
    status.replaceChildren(`Reverted ${result.isUncertain ? "at least " : ""}${done()}.`,
      result.undo === null ? "" : ` To undo ${undone}, revert to revision ${result.undo}.`);
    body.append(result.skipped.length ? skippedTable(result.skipped) : "",
      result.hasGap ? h("p", { class: "warn" }, "The history after the preview was compacted: a key that was created and deleted meanwhile may have been restored.") : "");
    if (signal.aborted) {
      report(h("div", { class: "problem", role: "alert" }, "You have left a revert of ", what, ". ", [...body.children]));
      return;
    }
    body.append(h("div", { class: "bar" }, button(sessionStorage.getItem(unfinished) ? "Finish this revert" : "New preview", preview)));
    deletedOnly.disabled = withoutLease.disabled = false;
    changed();
  }

  const what = keys.isPrefix && keys.key.length === 0 ? "all keys"
    : [keys.isPrefix ? "the prefix " : "", shown(keys.key, { line: true, bytes_max: 300 })];
  place.replaceChildren(h("h3", {}, "Revert ", what, ` to revision ${count(revision)}`),
    h("div", { class: "bar" }, h("label", {}, deletedOnly, "Only restore deleted keys"),
      h("label", {}, withoutLease, "Put keys whose lease has ended, without a lease")), body);
  preview();
}

function summary(steps, writes, { withoutLease, seenRevision }) {
  const number = (wanted) => count(steps.filter(({ action }) => action === wanted).length);
  const ended = steps.filter(({ leaseEnded }) => leaseEnded).length;
  const locks = steps.filter(({ isLock }) => isLock).length;
  const fate = withoutLease ? "put without one: such keys never expire" : "skipped";
  const newer = counted(steps.filter(({ isNewer }) => isNewer).length, "key");
  return [
    seenRevision ? h("p", {}, `This finishes the revert that was previewed at revision ${seenRevision}: ${newer} changed since, and will be skipped.`) : "",
    h("p", {}, writes ? `${number("restore")} to restore, ${number("overwrite")} to overwrite, ${number("delete")} to delete.` : "Nothing to change."),
    locks ? h("p", {}, `${counted(locks, "key")} of locks or claims will be skipped.`) : "",
    ended ? h("p", { class: "warn" }, `${counted(ended, "key")} had a lease that has ended, and will be ${fate}.`) : ""];
}

function stepTable(steps) {
  return table(caption(steps, "key"), ["Change", "Key", "Value"], steps.slice(0, ROWS).map(({ action, key, value }) =>
    row([h("span", { class: action === "delete" ? "bad" : null }, action), line(key, 300), action === "delete" ? "" : line(value, 120)])));
}

function skippedTable(skipped) {
  return table(caption(skipped, "skipped key"), ["Key", "Reason"], skipped.slice(0, ROWS).map(({ key, reason }) => row([line(key, 300), reason])));
}

function caption(items, noun) {
  return `${items.length > ROWS ? `The first ${ROWS} of ` : ""}${counted(items.length, noun)}`;
}

function line(base64, bytes_max) {
  return shown(fromBase64(base64), { line: true, bytes_max });
}

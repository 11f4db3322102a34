// Drafts: text that was typed and not written. Whatever would discard one asks first.

/** Tells whether the editor on the page has a draft. */
let hasDraft = () => false;

/** Until `signal`, ask `isChanged()` before the editor is left. */
export function guardDraft(isChanged, signal) {
  hasDraft = () => !signal.aborted && isChanged();
}

export function isDrafting() {
  return hasDraft();
}

/** Whether there is no draft, or the user gives it up. */
export function mayLeaveDraft() {
  return !hasDraft() || confirm("Discard the text that you have typed?");
}

window.addEventListener("beforeunload", (event) => {
  if (hasDraft()) event.preventDefault();
});

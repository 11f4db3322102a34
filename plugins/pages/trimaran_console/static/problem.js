// Problems: how views show errors.

import { h, withCode } from "./dom.js";

/** The server's error text and the next step. A bug in the console itself is shown as one. */
export function problem(error, doing) {
  const advice = error.advice ?? "This is a bug in the console: please report it.";
  return h("div", { class: "problem", role: "alert" },
    doing ? `${doing}: ` : null, h("strong", {}, withCode(error.message)), advice ? h("div", {}, withCode(advice)) : null);
}

/** Run an action of a view. Errors are shown in `place`; an abort is ignored. */
export async function guarded(place, doing, act) {
  try {
    return await act();
  } catch (error) {
    if (error.name !== "AbortError") place.replaceChildren(problem(error, doing));
    return undefined;
  }
}

/** Show this above the view; without an argument, remove what is there. */
export function showFailure(content = "") {
  document.querySelector("#failure").replaceChildren(content);
}

/** Counts logouts. */
let endedSessions = 0;

/** Remove the failure above the view. No action that has begun can show another. */
export function endFailures() {
  endedSessions++;
  showFailure();
}

/** Returns a `showFailure` for an action that may outlast its view, but must show nothing after a logout. */
export function lateReporter() {
  const began = endedSessions;
  return (content) => {
    if (began === endedSessions) showFailure(content);
  };
}

/** The names of the changes that await their response. */
const pending = new Set();

/**
 * `guarded` for a change of `subject`. A second click is ignored meanwhile, because it would conflict with the first.
 * `place` is beside its button. If the user has left that, what it has to say appears above the view.
 */
export async function guardedChange(place, doing, subject, act) {
  const heading = h("p", {}, subject);
  const name = `${doing} ${heading.textContent}`;
  if (pending.has(name)) return;
  const session = endedSessions;
  place.replaceChildren();
  pending.add(name);
  await guarded(place, doing, act);
  pending.delete(name);
  if (place.isConnected) (place.querySelector("p") ?? place).scrollIntoView({ block: "nearest" });
  // After a logout, nothing may be shown, and a view with a draft may return.
  if (place.isConnected || !place.hasChildNodes() || session !== endedSessions) return;
  for (const each of place.querySelectorAll("button")) each.remove(); // they would refresh a view that is gone
  showFailure(h("div", {}, heading, place));
}

/** Show every error that no action has handled. */
export function showUnhandled() {
  function show(error) {
    if (error?.name === "AbortError") return;
    showFailure(problem(error instanceof Error ? error : new Error(String(error)), "The last action failed"));
  }
  window.addEventListener("error", (event) => show(event.error ?? event.message));
  window.addEventListener("unhandledrejection", (event) => show(event.reason));
}

/** An error of the console's own, with its next step. */
export function refusal(message, advice) {
  return Object.assign(new Error(message), { advice });
}

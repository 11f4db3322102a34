// Views that pages plugins add. Their scripts run in this page, because only it has the user's token.

import { call, stream } from "./api.js";
import { send } from "./contact.js";
import { h } from "./dom.js";
import { problem, refusal } from "./problem.js";

/** MENU_PATH in trimaran.hooks.pages. */
const MENU = "/pages/menu.json";

/** Resolves to a list of {name, title, view}. A name is the script's path, so it differs from every built-in one. */
export async function pluginViews() {
  const response = await send(MENU, {});
  if (response.status === 404) return []; // a frontend without menus
  if (!response.ok) throw new Error(`HTTP ${response.status}`);
  return (await response.json()).map(({ title, script }) =>
    ({ name: script, title, view: (place, context) => run(script, place, context) }));
}

async function run(script, place, { signal, write, user }) {
  try {
    const { default: fill } = await import(script);
    if (signal.aborted) return;
    await fill(place, {
      signal, write, user, h,
      call: (path, request = {}) => call(path, request, { signal }),
      stream: (path, request = {}) => stream(path, [request], signal),
    });
  } catch (error) {
    if (signal.aborted) return;
    place.append(problem(error?.advice === undefined
      ? refusal(String(error?.message ?? error), `The plugin's script ${script} failed: report this to its author.`)
      : error));
  }
}

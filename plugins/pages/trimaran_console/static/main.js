// The console's frame: the current view, the logged-in user, and the banner above all views.

import { ApiError, PERMISSION_DENIED, call, logOut, whenLoggedOut } from "./api.js";
import { alarms } from "./alarms.js";
import { watchHealth } from "./banner.js";
import { promptly } from "./contact.js";
import { button, counted, h } from "./dom.js";
import { homePrefix } from "./home.js";
import { keys } from "./keys.js";
import { leases } from "./leases.js";
import { loginForm } from "./login.js";
import { members } from "./members.js";
import { overview } from "./overview.js";
import { pluginViews } from "./plugins.js";
import { endFailures, problem, refusal, showFailure, showUnhandled } from "./problem.js";
import { recipes } from "./recipes.js";
import { currentRoute, remember } from "./route.js";
import { top } from "./top.js";
import { users } from "./users.js";
import { watch } from "./watch.js";

/** Each view: a function (place, context) that fills its place and runs until context.signal. */
const VIEWS = { overview, top, members, keys, watch, leases, recipes, users, alarms };
const TITLES = {
  overview: "Overview", top: "Top", members: "Members", keys: "Keys", watch: "Watch", leases: "Leases", recipes: "Locks and jobs",
  users: "Users", alarms: "Alarms",
};

const main = document.querySelector("#main");
const nav = document.querySelector("#views");
const notice = document.querySelector("#notice");
const who = document.querySelector("#who");
const badge = h("span", { class: "badge", hidden: true });
/** Whether the page offers changes. The member also refuses calls that the page does not offer. */
const write = document.documentElement.dataset.write === "yes";

let running = new AbortController();
let session = new AbortController();
let user = "";
/** The prefix that views open on. */
let home = new Uint8Array();

/** Go to a view. `given` are its URL parameters, such as {key} for keys. */
function show(name, given = {}) {
  remember(name, given);
  render(name, given);
}

function render(name, given) {
  running.abort();
  running = new AbortController();
  for (const each of nav.children) {
    if (each.dataset.view === name) each.setAttribute("aria-current", "page");
    else each.removeAttribute("aria-current");
  }
  document.title = `${TITLES[name]} · trimaran console`;
  const place = h("section", { "data-view": name }, h("h2", {}, TITLES[name]));
  main.replaceChildren(place);
  showFailure();
  VIEWS[name](place, { signal: running.signal, write, show, user, home, given });
}

async function begin(name) {
  home = await promptly(homePrefix(name));
  user = name;
  session = new AbortController();
  notice.hidden = true;
  nav.hidden = false;
  nav.replaceChildren(...Object.keys(VIEWS).map((name) =>
    button(TITLES[name], () => show(name), { "data-view": name })));
  nav.querySelector('[data-view="alarms"]').append(badge);
  who.replaceChildren(write ? "may write" : "read-only", user ? ` · ${user} ` : "",
    user ? button("Log out", leave) : "");
  if (!Object.hasOwn(VIEWS, currentRoute().view)) remember(home.length ? "keys" : "overview", {}, { replace: true });
  followUrl();
  watchHealth(notice, badge, session.signal);
}

function followUrl() {
  const { view, parameters } = currentRoute();
  if (Object.hasOwn(VIEWS, view) && !nav.hidden) render(view, parameters);
}

function askWho(error) {
  session.abort();
  running.abort();
  nav.hidden = true;
  who.replaceChildren();
  notice.hidden = true;
  endFailures();
  main.replaceChildren(loginForm(begin, error));
}

async function leave() {
  const revoking = promptly(logOut());
  askWho();
  try {
    const { length } = await revoking;
    if (length) throw new Error(`${counted(length, "member")} did not confirm it`);
  } catch (error) {
    const advice = "This page has forgotten its token, but a copy of it may work until it expires.";
    showFailure(problem(refusal(error.message, advice), "Log out"));
  }
}

whenLoggedOut((error) => {
  if (!nav.hidden) askWho(error);
});
window.addEventListener("hashchange", followUrl);
showUnhandled();

async function addPluginViews() {
  const added = await pluginViews().catch((error) => {
    throw new ApiError(0, `this member is not responding with its menu (${error.message})`);
  });
  for (const { name, title, view } of added) {
    VIEWS[name] = view;
    TITLES[name] = title;
  }
}

/** Asks for a login only if the member refuses a call without one. Authorizers may do that while `auth enable` is off. */
async function start() {
  try {
    await promptly(addPluginViews());
    const { enabled } = await call("auth/status");
    await call("cluster/member/list").catch((error) => {
      if (enabled || error.needsLogin || error.code === PERMISSION_DENIED) throw error;
    });
    await begin("");
  } catch (error) {
    if (error.code === 0 || error.isAddressRefused) {
      main.replaceChildren(problem(error), button("Try again", start));
    } else {
      askWho();
    }
  }
}

start();

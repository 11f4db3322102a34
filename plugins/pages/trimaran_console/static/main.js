// The console's frame: the current view, the logged-in user, and the banner above all views.

import { ApiError, PERMISSION_DENIED, call, logOut, whenLoggedOut } from "./api.js";
import { alarms } from "./alarms.js";
import { showTroubles } from "./banner.js";
import { followCluster } from "./cluster.js";
import { promptly } from "./contact.js";
import { button, counted, h } from "./dom.js";
import { isDrafting, mayLeaveDraft } from "./drafts.js";
import { callerName, homePrefix } from "./home.js";
import { keys } from "./keys.js";
import { leases } from "./leases.js";
import { loginForm } from "./login.js";
import { members } from "./members.js";
import { overview } from "./overview.js";
import { pluginViews } from "./plugins.js";
import { pause } from "./polling.js";
import { endFailures, problem, refusal, showFailure, showUnhandled } from "./problem.js";
import { recipes } from "./recipes.js";
import { refresh } from "./refresh.js";
import { currentRoute, forgetRoute, remember, restoreRoute } from "./route.js";
import { top } from "./top.js";
import { users } from "./users.js";
import { forgetWatch, watch } from "./watch.js";

/** Each view: a function (place, context) that fills its place and runs until context.signal. */
const VIEWS = { overview, top, members, keys, watch, leases, recipes, users, alarms };
const TITLES = {
  overview: "Overview", top: "Top", members: "Members", keys: "Keys", watch: "Watch", leases: "Leases", recipes: "Locks and jobs",
  users: "Users", alarms: "Alarms",
};

const RETRY_MS = 2000;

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
/** The view with a draft whose user was logged out by the member. It returns if the same user logs in. */
let suspended = null;
let hasLoggedOut = false;
/** The prefix that views open on. */
let home = new Uint8Array();

/** Go to a view. `given` are its URL parameters, such as {key} for keys. */
function show(name, given = {}) {
  if (!mayLeaveDraft()) return;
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

/** `login` is the name from the login form; empty if none was needed. */
async function begin(login) {
  const name = login || await promptly(callerName());
  home = await promptly(homePrefix(name));
  const resumed = name === user ? suspended : null;
  suspended = null;
  // Since a logout, Back may have returned to the last user's address.
  if (hasLoggedOut || (user && name !== user)) forgetUser();
  user = name;
  hasLoggedOut = false;
  session = new AbortController();
  followCluster(session.signal);
  notice.hidden = true;
  nav.hidden = false;
  nav.replaceChildren(...Object.keys(VIEWS).map((name) =>
    button(TITLES[name], () => show(name), { "data-view": name })));
  nav.querySelector('[data-view="alarms"]').append(badge);
  who.replaceChildren(write ? "may write" : "read-only", user ? ` · ${user} ` : "",
    login ? button("Log out", leave) : "");
  if (!Object.hasOwn(VIEWS, currentRoute().view)) remember(home.length ? "keys" : "overview", {}, { replace: true });
  if (resumed) {
    main.replaceChildren(resumed);
  } else {
    running.abort();
    followUrl();
  }
  showTroubles(notice, badge, session.signal);
}

function followUrl() {
  const { view, parameters } = currentRoute();
  if (!Object.hasOwn(VIEWS, view) || nav.hidden) return;
  if (mayLeaveDraft()) {
    remember(view, parameters, { replace: true });
    render(view, parameters);
  } else {
    restoreRoute();
  }
}

function askWho(error) {
  session.abort();
  if (error && isDrafting()) suspended = main.firstChild;
  else running.abort();
  nav.hidden = true;
  who.replaceChildren();
  notice.hidden = true;
  endFailures();
  main.replaceChildren(loginForm(begin, error));
}

function forgetUser() {
  forgetRoute();
  forgetWatch();
  sessionStorage.clear();
}

async function leave() {
  if (!mayLeaveDraft()) return;
  const revoking = promptly(logOut());
  askWho();
  hasLoggedOut = true;
  forgetUser();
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
document.querySelector(".skip").onclick = (event) => {
  event.preventDefault(); // the link would replace the route
  main.focus();
};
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
  main.replaceChildren(h("p", { class: "quiet" }, "Connecting…"));
  for (;;) {
    try {
      await promptly(addPluginViews());
      await promptly(call("cluster/member/list")); // it needs no leader
      await begin("");
      return;
    } catch (error) {
      const isRefusal = error.needsLogin || error.code === PERMISSION_DENIED;
      if (isRefusal && !error.isAddressRefused) askWho();
      else refresh(main, problem(error), error.isOutage ? h("p", { class: "quiet" }, "The console keeps retrying.") : null);
      if (!error.isOutage) return;
    }
    await pause(RETRY_MS, session.signal);
  }
}

start();

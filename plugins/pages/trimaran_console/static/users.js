// Users and roles with their permissions. Only root sees all of them; other users see themselves.

import { PERMISSION_DENIED, call } from "./api.js";
import { equal, fromBase64, prefixEnd, shown } from "./bytes.js";
import { counted, h, row, table } from "./dom.js";
import { guarded } from "./problem.js";

/** How many roles and users are requested at the same time. */
const CONCURRENCY = 20;

export function users(place, { signal, user }) {
  const body = h("div", {}, h("p", { class: "quiet" }, "Asking…"));
  place.append(body);
  guarded(body, "Users", async () => {
    try {
      await everybody(body, signal);
    } catch (error) {
      if (error.code !== PERMISSION_DENIED || !user) throw error;
      await oneself(body, user, signal);
    }
  });
}

async function everybody(body, signal) {
  const [state, { users: names = [] }, { roles = [] }] = await Promise.all([
    call("auth/status", {}, { signal }), call("auth/user/list", {}, { signal }), call("auth/role/list", {}, { signal })]);
  body.replaceChildren(
    h("p", { role: "status" }, state.enabled
      ? [h("strong", { class: "good" }, "Auth is on"), `, revision ${state.authRevision}.`]
      : [h("strong", { class: "warn" }, "Auth is off"),
        ": these roles do not apply. Unless the member has another authorizer, every client has full access."]),
    userTable(names, await all(names, (name) => call("auth/user/get", { name }, { signal }))),
    h("h3", {}, "Roles"),
    roleTable(roles, await all(roles, (role) => call("auth/role/get", { role }, { signal }))));
}

async function oneself(body, user, signal) {
  const details = await call("auth/user/get", { name: user }, { signal });
  const roles = details.roles ?? [];
  body.replaceChildren(
    h("p", { role: "status" }, "Only users with the root role see all users and roles; your own are shown."),
    userTable([user], [details]), h("h3", {}, "Roles"),
    roleTable(roles, await all(roles, (role) => call("auth/role/get", { role }, { signal }))));
}

async function all(names, ask) {
  const details = [];
  for (let at = 0; at < names.length; at += CONCURRENCY) {
    details.push(...await Promise.all(names.slice(at, at + CONCURRENCY).map(ask)));
  }
  return details;
}

function userTable(names, details) {
  return table(counted(names.length, "user"), ["User", "Roles"],
    names.map((name, at) => row([named(name), (details[at].roles ?? []).flatMap((role, n) => [n ? ", " : "", named(role)])],
      { "data-user": name })));
}

function roleTable(roles, details) {
  const rows = roles.flatMap((role, at) => {
    const permissions = details[at].perm ?? [];
    return permissions.length === 0
      ? [row([named(role), "", role === "root" ? "everything" : "nothing"], { "data-role": role })]
      : permissions.map((each) => row([named(role), String(each.permType ?? "READ").toLowerCase(), keysOf(each)],
        { "data-role": role }));
  });
  return table(counted(roles.length, "role"), ["Role", "May", "Keys"], rows);
}

/** Names are untrusted text, like keys. */
function named(name) {
  return shown(new TextEncoder().encode(name), { line: true, bytes_max: 200 });
}

function keysOf({ key, range_end }) {
  const from = fromBase64(key);
  const to = fromBase64(range_end);
  const first = shown(from, { line: true });
  if (to.length === 0) return first;
  if (to.length === 1 && to[0] === 0) return from.length <= 1 && !from[0] ? "all" : ["from ", first];
  if (equal(to, prefixEnd(from))) return ["prefix ", first];
  return ["from ", first, " up to ", shown(to, { line: true })];
}

// Members: the members of the cluster, the leader, and the term and lag of each.
//
// This member asks the others for their status over its own links: a page can only call the member that served it, and a
// browser may not be able to reach the client ports of the others.

import { PERMISSION_DENIED, call } from "./api.js";
import { count, h, hex, row, size, table } from "./dom.js";
import { poll } from "./polling.js";
import { guarded } from "./problem.js";

const PAUSE_MS = 1500;
/** The number of numeric columns. */
const NUMBERS = 7;
const COLUMNS = ["Member", "Role", { name: "Term", number: true }, { name: "Commit", number: true },
  { name: "Applied", number: true }, { name: "Lag", number: true }, { name: "Revision", number: true },
  { name: "Size", number: true }, { name: "In use", number: true }, "Version", "Client URLs", "Errors"];

export function members(place, { signal }) {
  const body = h("div", {}, h("p", { class: "quiet" }, "Asking…"));
  place.append(body);
  poll(() => guarded(body, "Members", async () => {
    const { members: list = [], header } = await call("cluster/member/list", {}, { signal });
    const statuses = await Promise.all(list.map((member) => status(member, signal)));
    body.replaceChildren(...overview(list, statuses, header));
  }), PAUSE_MS, signal);
}

/** A member's status, or the error of the request for it. */
export async function status(member, signal) {
  try {
    return await call("maintenance/status", {}, { signal, metadata: { "trimaran-member": member.ID } });
  } catch (error) {
    if (error.name === "AbortError" || error.code === 16) throw error;
    return { error };
  }
}

/** `isKnown`: a member has reported its status, which a user may not be allowed to see. */
export function withoutLeader(isKnown) {
  if (!isKnown) return "The leader is not known, because no status could be read.";
  return [h("strong", { class: "bad" }, "There is no leader."), " Writes and linearizable reads wait for one."];
}

function overview(list, statuses, header) {
  const newest = statuses.reduce((most, each) => (BigInt(each.raftTerm ?? 0) > BigInt(most.raftTerm ?? 0) ? each : most), {});
  const commit = statuses.reduce((most, each) => {
    const own = BigInt(each.raftIndex ?? 0);
    return own > most ? own : most;
  }, 0n);
  const leader = list.find((member) => member.ID === newest.leader);
  const summary = leader ? ["Leader is ", h("strong", {}, leader.name || hex(leader.ID)), ` in term ${newest.raftTerm}.`]
    : withoutLeader(statuses.some((each) => !each.error));
  const rows = list.map((member, at) => statusRow(member, statuses[at], newest, commit, header));
  return [h("p", { id: "leader", role: "status" }, summary),
    table(`Cluster ${hex(header.cluster_id)}, as member ${hex(header.member_id)} sees it`, COLUMNS, rows)];
}

function statusRow(member, reported, newest, commit, header) {
  const name = h("span", { title: hex(member.ID) }, member.name || "not started", " ",
    h("span", { class: "quiet" }, hex(member.ID), member.ID === header.member_id ? " · this one" : ""));
  const clients = (member.clientURLs ?? []).join(" ");
  const attributes = { "data-member": member.name ?? "" };
  if (reported.error) {
    const why = h("span", { class: "bad" }, reported.error.message);
    return row([name, h("span", { class: "bad" }, reported.error.code === PERMISSION_DENIED ? "unknown" : "unreachable"), { span: NUMBERS, child: why }, "", clients, ""], attributes);
  }
  const behind = commit - BigInt(reported.raftAppliedIndex ?? 0);
  const role = member.isLearner ? "learner" : member.ID === newest.leader ? h("strong", {}, "leader") : "follower";
  const stale = reported.raftTerm !== newest.raftTerm;
  return row([name, role,
    { number: h("span", { class: stale ? "warn" : null }, count(reported.raftTerm)) },
    { number: count(reported.raftIndex) }, { number: count(reported.raftAppliedIndex) },
    { number: h("span", { class: behind > 1000n ? "warn" : null }, count(behind)) },
    { number: count(reported.header?.revision) },
    { number: size(reported.dbSize) }, { number: size(reported.dbSizeInUse) },
    reported.version ?? "", clients, (reported.errors ?? []).join("; ")], attributes);
}

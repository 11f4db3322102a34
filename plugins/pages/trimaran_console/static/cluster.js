// Cluster: the one account of the members, the leader and the alarms, which the banner and the views all show.
//
// This member asks the others for their status over its own links: a page can only call the member that served it, and a
// browser may not be able to reach the client ports of the others.

import { ApiError, call } from "./api.js";
import { promptly } from "./contact.js";
import { h, hex } from "./dom.js";
import { poll } from "./polling.js";

const PAUSE_MS = 1000;
const ALARMS_PAUSE_MS = 3000;
/** A frozen member would keep its request open until the server's timeout. */
const PATIENCE_S = 3;
/** gRPC's DEADLINE_EXCEEDED and UNAVAILABLE. Other errors, such as a denied permission, do not mean that a member is down. */
const UNREACHABLE = [4, 14];

/** `members` is null until the first response. Each has its `status` or an `error`. `error` is that of the list itself. */
export const cluster = { members: null, header: null, error: null, alarms: [], alarmsError: null };
const changes = new EventTarget();

/** Keep `cluster` up to date until `signal`. */
export function followCluster(signal) {
  Object.assign(cluster, { members: null, error: null, alarms: [], alarmsError: null });
  function publish(news) {
    if (signal.aborted) return;
    Object.assign(cluster, news);
    changes.dispatchEvent(new Event("change"));
  }
  poll(() => readMembers(signal).then(publish, (error) => publish({ error })), PAUSE_MS, signal);
  // In a loop of its own, because listing alarms blocks while there is no quorum.
  poll(() => call("maintenance/alarm", {}, { signal }).then(
    ({ alarms = [] }) => publish({ alarms, alarmsError: null }),
    (alarmsError) => publish({ alarmsError })), ALARMS_PAUSE_MS, signal);
}

/** Call `draw` now and after each change, until `signal`. */
export function onCluster(draw, signal) {
  changes.addEventListener("change", draw, { signal });
  draw();
}

async function readMembers(signal) {
  const { members = [], header } = await promptly(call("cluster/member/list", {}, { signal }));
  return { members: await Promise.all(members.map((member) => withStatus(member, signal))), header, error: null };
}

async function withStatus(member, signal) {
  const late = AbortSignal.timeout(PATIENCE_S * 1000);
  const options = { signal: AbortSignal.any([signal, late]), metadata: { "trimaran-member": member.ID } };
  try {
    return { ...member, status: await call("maintenance/status", {}, options) };
  } catch (error) {
    return { ...member, error: late.aborted ? new ApiError(4, `no response within ${PATIENCE_S} s`) : error };
  }
}

export function nameOf(member) {
  return member.name || hex(member.ID);
}

export function isUnreachable(member) {
  return UNREACHABLE.includes(member.error?.code);
}

/** This member's status, because its leader decides whether the page's calls work. Undefined if it could not be read. */
export function ownStatus() {
  return cluster.members?.find(({ ID }) => ID === cluster.header.member_id)?.status;
}

function leader() {
  return cluster.members?.find(({ ID }) => ID === ownStatus()?.leader);
}

/** The sentences about members that fail, and about a missing leader. */
export function memberTroubles() {
  if (cluster.error) return [`Cannot check members: ${cluster.error.message}.`];
  const down = (cluster.members ?? []).filter(isUnreachable).map(nameOf).sort();
  const found = [];
  if (ownStatus() && !Number(ownStatus().leader ?? 0)) found.push("There is no leader: writes and linearizable reads fail.");
  if (down.length === 1) found.push(`Member ${down[0]} is unreachable.`);
  if (down.length > 1) found.push(`Members ${down.join(", ")} are unreachable.`);
  return found;
}

export function leaderSentence() {
  if (cluster.error || !ownStatus()) return "The leader is not known, because no status could be read.";
  const found = leader();
  if (!found) return [h("strong", { class: "bad" }, "There is no leader."), " Writes and linearizable reads wait for one."];
  return ["Leader is ", h("strong", {}, nameOf(found)), ` in term ${ownStatus().raftTerm}`, isUnreachable(found) ? ", but it is unreachable." : "."];
}

// Members: the members of the cluster, the leader, and the term and lag of each.

import { cluster, isUnreachable, leaderSentence, onCluster, ownStatus } from "./cluster.js";
import { count, h, hex, row, size, table } from "./dom.js";
import { problem } from "./problem.js";
import { refresh } from "./refresh.js";

/** The number of numeric columns. */
const NUMBERS = 7;
const COLUMNS = ["Member", "Role", { name: "Term", number: true }, { name: "Commit", number: true },
  { name: "Applied", number: true }, { name: "Lag", number: true }, { name: "Revision", number: true },
  { name: "Size", number: true }, { name: "In use", number: true }, "Version", "Client URLs", "Errors"];

export function members(place, { signal }) {
  const body = h("div", {});
  place.append(body);
  onCluster(() => refresh(body, content()), signal);
}

function content() {
  const { members: list, header, error } = cluster;
  if (error) return problem(error, "Members");
  if (!list) return h("p", { class: "quiet" }, "Asking…");
  const highest = (field) => list.map(({ status }) => BigInt(status?.[field] ?? 0)).reduce((most, each) => (each > most ? each : most), 0n);
  const rows = list.map((member) => statusRow(member, highest("raftTerm"), highest("raftIndex")));
  return [h("p", { id: "leader", role: "status" }, leaderSentence()),
    table(`Cluster ${hex(header.cluster_id)}, as member ${hex(header.member_id)} sees it`, COLUMNS, rows),
    list.some(isUnreachable) ? h("p", {}, "Next: start each unreachable member, or check its log and its network. ",
      h("a", { href: "#overview" }, "Overview"), " has the findings and their next steps.") : null];
}

function statusRow(member, term, commit) {
  const { status, error } = member;
  const name = h("span", { title: hex(member.ID) }, member.name || "not started", " ",
    h("span", { class: "quiet" }, hex(member.ID), member.ID === cluster.header.member_id ? " · this one" : ""));
  const clients = (member.clientURLs ?? []).join(" ");
  const attributes = { "data-member": member.name ?? "", "data-key": member.ID };
  if (error) {
    const why = h("span", { class: "bad" }, error.message);
    return row([name, h("span", { class: "bad" }, isUnreachable(member) ? "unreachable" : "unknown"), { span: NUMBERS, child: why }, "", clients, ""], attributes);
  }
  const behind = commit - BigInt(status.raftAppliedIndex ?? 0);
  const role = member.isLearner ? "learner" : member.ID === ownStatus()?.leader ? h("strong", {}, "leader") : "follower";
  const isStale = BigInt(status.raftTerm ?? 0) !== term;
  return row([name, role,
    { number: h("span", { class: isStale ? "warn" : null }, count(status.raftTerm)) },
    { number: count(status.raftIndex) }, { number: count(status.raftAppliedIndex) },
    { number: h("span", { class: behind > 1000n ? "warn" : null }, count(behind)) },
    { number: count(status.header?.revision) },
    { number: size(status.dbSize) }, { number: size(status.dbSizeInUse) },
    status.version ?? "", clients, (status.errors ?? []).join("; ")], attributes);
}

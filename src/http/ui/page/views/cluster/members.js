// The cluster: its problems, a picture of members and links, and charts.

import { call, count, h, mayManage, number, path, query } from "../../lib/index.js";
import { announce, badge, button, inline, loaded, notice, openDialog, section } from "../../parts/index.js";
import { charts, record } from "./charts.js";

/** Reads the state of the cluster. All views call this, so the charts have a past when they are opened. */
export function clusterQuery() {
  /** @type {Loaded<Cluster>} */
  const cluster = query("cluster", path("cluster"), { isPolled: true });
  if (cluster.data) record(cluster.data);
  return cluster;
}

/** @param {Member} member */
export const memberName = ({ name, id }) => inline(name || id);

export const clusterView = () => [h("header.heading", h("h1", "Cluster")), loaded(clusterQuery(), show)];

/** @param {Cluster} cluster */
function show(cluster) {
  const { members, problems } = cluster;
  const voters = members.filter(({ role }) => role === "voter").length;
  const self = members.find(({ id }) => id === cluster.member);
  return [
    h("p.facts", h("span", count(members.length, "member")), h("span", count(voters, "voter")),
      h("span", `Term ${cluster.term}`),
      problems.length === 0 && cluster.leader && badge("good", "no problems")),
    problems.map(({ text, remedy }, i) => notice("warn", prose(text[0].toUpperCase() + text.slice(1)),
      remedy && remedy !== problems[i - 1]?.remedy && prose(remedy))),
    section("Members", self && ["As ", memberName(self), " sees them. Lag counts entries of the log."],
      picture(cluster)),
    section("Activity", "While this page is open, up to the last two minutes.", charts(cluster)),
  ];
}

/** Shows a message of the server, which has commands in backticks. @param {string} text */
const prose = (text) => text.split("`").map((part, i) => h(i % 2 === 1 ? "code" : "span", inline(part)));

/** Draws the leader, and a link from it to each other member. @param {Cluster} cluster */
function picture(cluster) {
  const leader = cluster.members.find(({ id }) => id === cluster.leader);
  const others = cluster.members.filter((member) => member !== leader);
  const link = (/** @type {Member} */ member) => {
    const isLevel = member.lag === 0 && leader;
    const lag = member.lag ? `lags by ${number(member.lag)}` : isLevel ? "in sync" : "lag unknown";
    const look = !member.reachable ? "broken" : member.role === "voter" ? "voting" : "following";
    return h("li", { key: member.id }, h(`span.link.${look}`, member.reachable ? lag : "unreachable"),
      memberCard(member, cluster));
  };
  return h("div.picture",
    leader ? memberCard(leader, cluster) : h("div.card.member.vacant", h("h3", "No leader")),
    others.length > 0 && h("ul", others.sort((a, b) => a.name.localeCompare(b.name)).map(link)));
}

/** @param {Member} member @param {Cluster} cluster */
function memberCard(member, cluster) {
  const { id, role, reachable, mirrors } = member;
  const isLeader = id === cluster.leader;
  const mayLead = mayManage() && cluster.leader && !isLeader && reachable && role === "voter";
  return h(isLeader ? "div.card.member.leader" : "div.card.member", { "data-member": member.name },
    h("div.row", h(reachable ? "span.dot.good" : "span.dot.bad"), h("h3", memberName(member)),
      isLeader ? badge("good", "leader") : badge("plain", role)),
    h("code.muted", inline(member.client_urls?.[0] ?? id)),
    mayLead && button("Make leader…", () => confirmTransfer(member)),
    mirrors ? h("p.mirrors.muted", count(mirrors, "mirror"))
      : reachable && mirrors === undefined && h("p.mirrors.muted", "Only its own page shows its mirrors."));
}

/** @param {Member} member */
function confirmTransfer(member) {
  openDialog(() => ({
    title: ["Make ", memberName(member), " the leader?"],
    body: h("p", "Writes pause for a moment while the leadership moves. Locks and watches continue."),
    action: "Transfer leadership",
    async submit() {
      await call(path("leader"), "PUT", { member: member.id });
      announce(memberName(member), " is the leader now.");
    },
  }));
}

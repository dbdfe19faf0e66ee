// The Cluster view. It shows the current problems, a diagram of the members, and charts of their activity.

import {
  apiPath, callApi, capitalize, formatCount, formatNumber, h, isUnrestricted,
} from "../../lib/index.js";
import {
  badge, button, inlineText, notice, openDialog, reportSuccess, section, whenLoaded,
} from "../../parts/index.js";
import { charts } from "./charts.js";
import { clusterQuery, memberName, memberPageUrl, staleness } from "./health.js";

export function clusterView() {
  return [h("header.heading", h("h1", "Cluster")), whenLoaded(clusterQuery(), clusterOverview)];
}

/** @param {Cluster} cluster */
function clusterOverview(cluster) {
  const { members } = cluster;
  const voterCount = members.filter(({ role }) => role === "voter").length;

  const connectedMember = members.find(({ id }) => id === cluster.member);
  const membersSubtitle = connectedMember && [
    "The servers of the cluster, as seen from ", memberName(connectedMember), ". ",
    "Lag is the number of log entries by which a member is behind.",
  ];

  return [
    h("p.facts",
      h("span", formatCount(members.length, "member")),
      h("span", formatCount(voterCount, "voter")),
      h("span", `Raft term ${cluster.term}`),
      healthBadge(cluster),
    ),
    problemsNotice(cluster),
    section("Members", membersSubtitle, memberDiagram(cluster)),
    section("Activity", "The last two minutes, recorded while this page is open.", charts(cluster)),
  ];
}

/** Whether the view shows only the last response of a member that has stopped responding. */
function isOutdated() {
  return staleness() === "unreachable";
}

/** @param {Cluster} cluster */
function healthBadge({ problems, leader }) {
  if (isOutdated()) return badge("plain", "health unknown");
  return problems.length === 0 && leader && !staleness() && badge("good", "no problems");
}

/**
 * Lists the problems in one warning, because they often have one cause. Without a leader, the remedies are
 * folded, because together with the banner they would fill a phone's screen.
 * @param {Cluster} cluster
 */
function problemsNotice({ problems, leader }) {
  if (problems.length === 0) return undefined;

  const texts = problems.map(({ text }) => serverMessage(capitalize(text)));
  const remedies = [...new Set(problems.flatMap(({ remedy }) => remedy ?? []))];
  const title = texts.length === 1 ? texts : texts.map((text) => h("span.item", text));
  const advice = remedies.map((remedy) => h("p", serverMessage(remedy)));
  const details = leader ? advice : h("details", h("summary", "What to do"), advice);
  return notice("warn", title, undefined, undefined, details);
}

/**
 * Renders a message from the server. The parts in backticks, such as commands, are shown as code.
 * @param {string} text
 */
function serverMessage(text) {
  return text.split("`").map((part, i) => h(i % 2 === 1 ? "code" : "span", inlineText(part)));
}

/**
 * Draws the leader, and a line from it to each other member.
 * @param {Cluster} cluster
 */
function memberDiagram(cluster) {
  const leader = cluster.members.find(({ id }) => id === cluster.leader);
  const followers = cluster.members.filter((member) => member !== leader);
  followers.sort((left, right) => left.name.localeCompare(right.name));

  const items = followers.map((member) =>
    h("li", { key: member.id }, replicationLine(member, leader !== undefined), memberCard(member, cluster)));
  return h("div.picture",
    leader ? memberCard(leader, cluster) : h("div.card.member.vacant", h("h3", "No leader")),
    items.length > 0 && h("ul", items),
  );
}

/**
 * Draws the line from the leader to a member, labelled with how far the member is behind.
 * @param {Member} member
 * @param {boolean} hasLeader
 */
function replicationLine({ reachable, role, lag }, hasLeader) {
  if (isOutdated()) return h("span.link.following", "unknown");
  if (!reachable) return h("span.link.broken", "unreachable");

  const selector = role === "voter" ? "span.link.voting" : "span.link.following";
  if (lag) return h(selector, `lags by ${formatNumber(lag)}`);
  if (lag === 0 && hasLeader) return h(selector, "in sync");
  return h(selector, "lag unknown");
}

/**
 * @param {Member} member
 * @param {Cluster} cluster
 */
function memberCard(member, cluster) {
  const { id, role, reachable } = member;
  const isLeader = id === cluster.leader;
  const canTakeOver = cluster.leader && !isLeader && reachable && role === "voter" && !staleness();

  const href = id !== cluster.member && memberPageUrl(member);
  const address = inlineText(member.client_urls?.[0] ?? id);

  return h(isLeader ? "div.card.member.leader" : "div.card.member", { "data-member": member.name },
    h("div.row",
      !isOutdated() && h(reachable ? "span.dot.good" : "span.dot.bad"),
      h("h3", memberName(member)),
      isLeader ? badge("good", isOutdated() ? "last known leader" : "leader") : badge("plain", role),
    ),
    h("code.muted", href ? h("a", { href, target: "_blank" }, address) : address),
    canTakeOver && isUnrestricted() && button("Make leader…", () => openTransferDialog(member)),
    mirrorCount(member),
  );
}

/**
 * Shows how many mirrors are connected to a member. A mirror is a process that keeps a copy of the data.
 * @param {Member} member
 */
function mirrorCount({ mirrors, reachable }) {
  if (mirrors) return h("p.mirrors.muted", formatCount(mirrors, "mirror"));
  if (mirrors === undefined && reachable) {
    return h("p.mirrors.muted", "Open this member's page to see its mirrors.");
  }
  return undefined;
}

/** @param {Member} member */
function openTransferDialog(member) {
  openDialog(() => ({
    title: ["Make ", memberName(member), " the leader?"],
    body: h("p", "Writes pause briefly during the transfer. Locks and watches are not interrupted."),
    submitLabel: "Transfer leadership",
    async submit() {
      await callApi(apiPath("leader"), "PUT", { member: member.id });
      reportSuccess(memberName(member), " is now the leader.");
    },
  }));
}

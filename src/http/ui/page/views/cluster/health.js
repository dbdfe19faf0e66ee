// Polls the state of the cluster, and warns if the page's own member cannot provide current data.

import { apiPath, connection, formatTime, h, mayReadAnyKey, query } from "../../lib/index.js";
import { inlineText, notice } from "../../parts/index.js";

/** Matches the hosts that reach a member only from its own machine. */
const LOCAL_HOST = /^(?:localhost|127\.[\d.]+|0\.0\.0\.0|\[::1?\])$/;

/**
 * Polls the state of the cluster. While the member is unreachable, its last response remains available.
 * @returns {QueryResult<Cluster>}
 */
export function clusterQuery() {
  return query("cluster", apiPath("cluster"), { isPolled: true });
}

/** @param {Member} member */
export function memberName({ name, id }) {
  return inlineText(name || id);
}

/** Returns the reason why the data on the screen may be out of date, or `undefined` if it is current. */
export function staleness() {
  const cluster = clusterQuery();
  if (connection.error || cluster.error?.isTransient) return "unreachable";

  // A user who may read no key has no stream of changes, which otherwise reports the leader sooner.
  const hasLeader = mayReadAnyKey() ? connection.hasLeader : !cluster.data || Boolean(cluster.data.leader);
  return hasLeader ? undefined : "leaderless";
}

/** Returns a sentence that says why nothing can be written now, or `undefined` if there is no reason. */
export function outageReason() {
  const reasons = {
    unreachable: "The server is unreachable.",
    leaderless: "This member has no leader, because it is cut off or too many members are down.",
    current: undefined,
  };
  return reasons[staleness() ?? "current"];
}

/** Renders the name of the page's member, with a dot whose colour shows the state of the connection. */
export function connectionStatus() {
  const cluster = clusterQuery().data;
  const member = cluster?.members.find(({ id }) => id === cluster.member);
  if (!member) return undefined;

  const tone = { unreachable: "bad", leaderless: "warn", current: "good" }[staleness() ?? "current"];
  const title = "The cluster member that this page is connected to";
  return h("span.self", { title }, h(`span.dot.${tone}`), memberName(member));
}

/** Renders a warning while the data may be out of date. */
export function connectionBanner() {
  const { error, lastContact } = connection;
  if (error && !error.isTransient) {
    return notice("bad", error.message, "This page requires a server that was built with the “ui” feature.");
  }

  switch (staleness()) {
    case "unreachable":
      return notice("bad", "The server is unreachable.", [
        lastContact !== undefined && `The greyed data is from ${formatTime(lastContact)}. `,
        "Your unsaved edits are kept, and the page reconnects automatically.",
      ], otherMemberLinks());
    case "leaderless":
      // A partitioned member cannot tell whether the others are down, or have elected a new leader.
      return notice("warn", "This member has no leader.", [
        "It is cut off, or too many members are down. Its keys may be out of date. ",
        "You cannot save here, but your unsaved edits are kept.",
      ], otherMemberLinks());
    default:
      return undefined;
  }
}

/** Links to the current view on the other members that run. They open a new tab, so unsaved edits survive. */
function otherMemberLinks() {
  const cluster = clusterQuery().data;

  // A member that is cut off from its peers may still reach their client URLs.
  const running = cluster?.members.filter(({ reachable, serves }) => reachable || serves) ?? [];
  const others = running.filter(({ id }) => id !== cluster?.member);
  others.sort((left, right) => left.name.localeCompare(right.name));

  return others.map((member) => {
    const href = memberPageUrl(member);
    return href && h("a.button", { href, target: "_blank" }, h("span", "Open ", memberName(member)));
  });
}

/**
 * Returns the URL of the current view on a member, if the member advertises one that this browser can use.
 * @param {Member} member
 */
export function memberPageUrl(member) {
  for (const text of member.client_urls ?? []) {
    if (!/^https?:\/\//.test(text) || !URL.canParse(text)) continue;

    const { hostname, origin, pathname } = new URL(text);
    if (LOCAL_HOST.test(hostname) && !LOCAL_HOST.test(location.hostname)) continue;
    return `${origin}${pathname.replace(/\/$/, "")}/ui/${location.hash}`;
  }
  return undefined;
}

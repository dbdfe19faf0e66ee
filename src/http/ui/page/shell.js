// The frame around all views: the top bar, the banner, the tree, and the bar of unsaved edits.

import { currentRoute, h, href, live, maySeeKeys, session } from "./lib/index.js";
import { badge, empty, icon, loaded, notice, overlays } from "./parts/index.js";
import { clusterQuery, clusterView, memberName } from "./views/cluster/members.js";
import { historyView } from "./views/history/edits.js";
import { keysView } from "./views/keys/node.js";
import { tree } from "./views/keys/tree.js";
import { locksView } from "./views/locks.js";
import { account, lockedView } from "./views/login.js";
import { unsavedBar } from "./views/saving.js";
import { searchView } from "./views/search.js";
import { settingsView } from "./views/settings.js";
import { verdictBanner } from "./views/verdict.js";

/** The views of a key, which have the tree beside them. */
const KEY_VIEWS = new Map(Object.entries({
  keys: keysView, history: historyView, settings: settingsView, locks: locksView, search: searchView,
}));
const TABS = ["Keys", "History", "Settings", "Locks", "Cluster"];

export function shell() {
  const route = currentRoute();
  const hasTree = KEY_VIEWS.has(route.view) && session.me && maySeeKeys();
  return [
    topBar(route),
    h("div.banner", banner(), verdictBanner()),
    h("div.panes", hasTree && tree(route), h("main", { key: location.hash, tabindex: 0 }, view(route))),
    unsavedBar(),
    overlays(),
  ];
}

/** @param {Route} route */
function view(route) {
  if (route.view === "cluster") return clusterView();
  const show = KEY_VIEWS.get(route.view);
  if (!show) return empty("search", "There is no such view", h("a", { href: href("keys") }, "Show all keys"));
  return loaded({ data: session.me }, () => (maySeeKeys() ? show(route) : lockedView()));
}

/** @param {Route} route */
function topBar(route) {
  const cluster = clusterQuery().data;
  const self = cluster?.members.find(({ id }) => id === cluster.member);
  const tabs = TABS.map((title) => {
    const name = title.toLowerCase();
    // Locks are seldom below the key that the user was looking at.
    const key = name === "locks" || name === "cluster" ? "/" : route.key;
    const problems = name === "cluster" && cluster?.problems.length;
    return h("a", { href: href(name, key), "aria-current": name === route.view ? "page" : undefined }, title,
      Boolean(problems) && badge("warn", problems));
  });
  const tone = live.error ? "bad" : live.hasLeader ? "good" : "warn";
  return h("header.top",
    h("a.brand", { href: href("keys"), "aria-label": "Spinney" }, icon("logo"), h("span", "Spinney")),
    h("nav", { "aria-label": "Views" }, tabs),
    maySeeKeys() && searchBox(route.text),
    h("div.status",
      self && h("span.self", { title: "The member that answers" }, h(`span.dot.${tone}`), memberName(self)),
      account()));
}

/** @param {string} text */
function searchBox(text) {
  const onsubmit = (/** @type {SubmitEvent & {target: HTMLFormElement}} */ event) => {
    event.preventDefault();
    location.hash = href("search", "/", String(new FormData(event.target).get("q")));
  };
  const label = "Search names and values";
  return h("form.search", { role: "search", autocomplete: "off", onsubmit }, icon("search"),
    h("input", { name: "q", value: text, "aria-label": label, placeholder: label, maxlength: 256 }),
    h("kbd", { "aria-hidden": true }, "/"));
}

function banner() {
  if (live.error?.isTemporary) {
    return notice("bad", "The member is unreachable.",
      "What you see may be old. Your edits are kept, and the page continues when the member is back.");
  }
  if (live.error) return notice("bad", live.error.message, "The page needs a member with the feature ui.");
  return !live.hasLeader && notice("warn", "The cluster has no leader.",
    "Saving fails until a majority of the members is back. Your edits are kept.");
}

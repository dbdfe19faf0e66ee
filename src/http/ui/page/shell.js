// Chooses the view for the current URL, and renders the layout around it: the top bar, the warning banners,
// the tree of keys, and the bar that counts unsaved edits.

import { capitalize, connection, currentRoute, h, mayReadAnyKey, session, viewUrl } from "./lib/index.js";
import { badge, emptyState, icon, notice, overlays, whenLoaded } from "./parts/index.js";
import { clusterQuery, clusterView, memberName } from "./views/cluster/members.js";
import { historyView } from "./views/history/edits.js";
import { keysView } from "./views/keys/node.js";
import { tree } from "./views/keys/tree.js";
import { locksView } from "./views/locks.js";
import { accountControls, noAccessView } from "./views/login.js";
import { unsavedBar } from "./views/saving.js";
import { searchView } from "./views/search.js";
import { settingsView } from "./views/settings.js";
import { verdictBanner } from "./views/verdict.js";

/** The views that show a key or directory, by their name in the URL. The tree appears beside them. */
const KEY_VIEWS = new Map(Object.entries({
  keys: keysView,
  history: historyView,
  settings: settingsView,
  locks: locksView,
  search: searchView,
}));

const TABS = ["keys", "history", "settings", "locks", "cluster"];

/** Renders the whole page. */
export function shell() {
  const route = currentRoute();
  const showsTree = KEY_VIEWS.has(route.view) && session.me && mayReadAnyKey();

  return [
    topBar(route),
    h("div.banner", connectionBanner(), verdictBanner()),
    h("div.panes",
      showsTree && tree(route),
      // Because of `key`, each URL gets a new element, which starts scrolled to the top.
      h("main", { key: location.hash, tabindex: 0 }, currentView(route)),
    ),
    unsavedBar(),
    overlays(),
  ];
}

/** @param {Route} route */
function currentView(route) {
  // The state of the cluster requires no permission, so it is shown without a login.
  if (route.view === "cluster") return clusterView();

  const view = KEY_VIEWS.get(route.view);
  if (!view) {
    return emptyState("search", "Page not found", h("a", { href: viewUrl("keys") }, "Show all keys"));
  }
  return whenLoaded({ data: session.me }, () => (mayReadAnyKey() ? view(route) : noAccessView()));
}

/** @param {Route} route */
function topBar(route) {
  const cluster = clusterQuery().data;
  const connectedMember = cluster?.members.find(({ id }) => id === cluster.member);
  const problemCount = cluster?.problems.length ?? 0;

  return h("header.top",
    h("a.brand", { href: viewUrl("keys"), "aria-label": "Spinney" }, icon("logo"), h("span", "Spinney")),
    h("nav", { "aria-label": "Views" }, TABS.map((view) => tab(view, route, problemCount))),
    mayReadAnyKey() && searchBox(route.searchText),
    h("div.status", connectedMember && connectionStatus(connectedMember), accountControls()),
  );
}

/**
 * @param {string} view
 * @param {Route} route
 * @param {number} problemCount
 */
function tab(view, route, problemCount) {
  // Most tabs keep the selected key. The Locks tab starts at the root, because locks are rarely stored below
  // the key that the user was looking at.
  const key = view === "locks" || view === "cluster" ? "/" : route.key;

  return h("a", { href: viewUrl(view, key), "aria-current": view === route.view ? "page" : undefined },
    capitalize(view),
    view === "cluster" && problemCount > 0 && badge("warn", problemCount),
  );
}

/**
 * Renders the name of the member that the page is connected to, with a dot whose colour shows its health.
 * @param {Member} member
 */
function connectionStatus(member) {
  let tone = "good";
  if (connection.error) {
    tone = "bad";
  } else if (!connection.hasLeader) {
    tone = "warn";
  }

  const title = "The cluster member that this page is connected to";
  return h("span.self", { title }, h(`span.dot.${tone}`), memberName(member));
}

/** @param {string} searchText */
function searchBox(searchText) {
  /** @param {SubmitEvent & {target: HTMLFormElement}} event */
  function onsubmit(event) {
    event.preventDefault();
    location.hash = viewUrl("search", "/", String(new FormData(event.target).get("q")));
  }

  const label = "Search names and values";
  return h("form.search", { role: "search", autocomplete: "off", onsubmit },
    icon("search"),
    h("input", { name: "q", value: searchText, "aria-label": label, placeholder: label, maxlength: 256 }),
    h("kbd", { "aria-hidden": true }, "/"),
  );
}

/** Renders a warning while the page cannot follow changes, or the cluster has no leader. */
function connectionBanner() {
  const { error, hasLeader } = connection;
  if (error?.isTransient) {
    return notice("bad", "The server is unreachable.",
      "The data may be out of date. Your unsaved edits are kept, and the page reconnects automatically.");
  }
  if (error) {
    return notice("bad", error.message, "This page requires a server that was built with the “ui” feature.");
  }
  if (!hasLeader) {
    return notice("warn", "The cluster has no leader.",
      "You cannot save until a majority of the voting members is reachable. Your unsaved edits are kept.");
  }
  return undefined;
}

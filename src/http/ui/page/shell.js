// Chooses the view for the current URL, and renders the layout around it: the top bar, the warning banners,
// the tree of keys, and the bar that counts unsaved edits.

import {
  capitalize, connection, currentRoute, h, mayReadAnyKey, refreshAll, session, viewUrl,
} from "./lib/index.js";
import { badge, emptyState, icon, lateFailureBanner, notice, overlays, whenLoaded } from "./parts/index.js";
import { clusterQuery, connectionBanner, connectionStatus, staleness } from "./views/cluster/health.js";
import { keysView } from "./views/keys/node.js";
import { tree } from "./views/keys/tree.js";
import { deferred, loadFailureBanner, renderDeferred } from "./views/loader.js";
import { accountControls, noAccessView } from "./views/login.js";

/**
 * The views that show a key or directory, by their name in the URL. The tree appears beside them.
 * @type {Map<string, (route: Route) => Child>}
 */
const KEY_VIEWS = new Map();
KEY_VIEWS.set("keys", keysView);
KEY_VIEWS.set("history", (route) => renderDeferred((views) => views.historyView(route)));
KEY_VIEWS.set("settings", (route) => renderDeferred((views) => views.settingsView(route)));
KEY_VIEWS.set("locks", (route) => renderDeferred((views) => views.locksView(route)));
KEY_VIEWS.set("queues", (route) => renderDeferred((views) => views.queuesView(route)));
KEY_VIEWS.set("search", (route) => renderDeferred((views) => views.searchView(route)));

const TABS = ["keys", "history", "settings", "locks", "queues", "cluster"];

/** Renders the whole page. */
export function shell() {
  const route = currentRoute();
  const showsTree = KEY_VIEWS.has(route.view) && session.me && mayReadAnyKey();

  // A member without a leader has stale keys, but what it reports about the cluster is current.
  const isStale = route.view === "cluster" ? staleness() === "unreachable" : staleness() !== undefined;

  // Samples are recorded in every view, so that the charts already contain data when the user opens them.
  const cluster = clusterQuery().data;
  if (cluster) deferred.views?.recordSample(cluster);

  return [
    topBar(route),
    h("div.banner",
      connectionBanner(), loadFailureBanner(), lateFailureBanner(), deferred.views?.verdictBanner(),
      guestsBanner(),
    ),
    h("div.panes", { "data-stale": isStale },
      showsTree && tree(route),
      // Because of `key`, each URL gets a new element, which starts scrolled to the top.
      h("main", { key: location.hash, tabindex: 0 }, currentView(route)),
    ),
    deferred.views?.unsavedBar(),
    overlays(),
  ];
}

/** @param {Route} route */
function currentView(route) {
  // The state of the cluster requires no permission, so it is shown without a login.
  if (route.view === "cluster") return renderDeferred((views) => views.clusterView());

  const view = KEY_VIEWS.get(route.view);
  if (!view) {
    return emptyState("search", "Page not found", h("a", { href: viewUrl("keys") }, "Show all keys"));
  }
  const login = { data: session.me, error: connection.error };
  return whenLoaded(login, () => (mayReadAnyKey() ? view(route) : noAccessView()));
}

/** @param {Route} route */
function topBar(route) {
  const problemCount = clusterQuery().data?.problems.length ?? 0;

  return h("header.top",
    h("a.brand", { href: viewUrl("keys"), "aria-label": "Spinney" }, icon("logo"), h("span", "Spinney")),
    h("nav", { "aria-label": "Views" }, TABS.map((view) => tab(view, route, problemCount))),
    mayReadAnyKey() && searchBox(route),
    h("div.status", connectionStatus(), accountControls()),
  );
}

/**
 * @param {string} view
 * @param {Route} route
 * @param {number} problemCount
 */
function tab(view, route, problemCount) {
  // Most tabs keep the selected key. Locks and Queues start at the root, because those are rarely stored
  // below the key that the user was looking at.
  const key = ["locks", "queues", "cluster"].includes(view) ? "/" : route.key;

  return h("a", { href: viewUrl(view, key), "aria-current": view === route.view ? "page" : undefined },
    capitalize(view),
    view === "cluster" && problemCount > 0 && badge("warn", problemCount),
  );
}

/** @param {Route} route */
function searchBox({ view, key, searchText }) {
  /** @param {SubmitEvent & {target: HTMLFormElement}} event */
  function onsubmit(event) {
    event.preventDefault();
    const text = String(new FormData(event.target).get("q")).trim();

    // A search that was narrowed to a directory stays there.
    location.hash = viewUrl("search", view === "search" ? key : "/", text);
    if (view === "search" && text === searchText) refreshAll();
  }

  const label = "Search names and values";

  // Because of `key`, the next user gets a new input, without the text that was typed into this one.
  return h("form.search", { key: session.me?.user, role: "search", autocomplete: "off", onsubmit },
    icon("search"),
    h("input", { name: "q", value: searchText, "aria-label": label, placeholder: label, maxlength: 256 }),
    h("kbd", { "aria-hidden": true }, "/"),
  );
}

function guestsBanner() {
  return session.me?.open && notice("warn", "Anyone can still change all keys without a password.", [
    "To close the store, run ", h("code", "spinney -u root role revoke guest --path '/*' --readwrite"),
  ]);
}

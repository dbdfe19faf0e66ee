// The Settings view.
//
// A Rust application can read a directory as typed settings, and each running copy of it is called a replica.
// This view shows whether each replica has applied the latest edit, where each value comes from, and which
// keys no replica reads, for example because they are misspelt.

import { apiPath, formatCount, h, isWithin, mayRead, query, session, subtreeKey } from "../lib/index.js";
import {
  badge, emptyState, heading, inlineText, keyLink, notice, paginate, section, table, whenLoaded,
} from "../parts/index.js";
import { staleness } from "./cluster/health.js";

/** The reports of replicas do not appear in the stream of changes, so this view has to poll for them. */
const POLLED = { isPolled: true };
const ROWS_PER_PAGE = 50;

/** Maximum number of mirrors that are named in one group. */
const NAMES_MAX = 10;

const REPLICA_COLUMNS = [
  { title: "Replica" },
  { title: "State", className: "wide" },
  { title: "Guard", className: "mode" },
  { title: "At index", className: "number" },
];

const SUGGESTION_COLUMN = { title: "Suggestion", className: "wide" };

/** @param {Route} route */
export function settingsView({ key }) {
  const outlines = outlineQueries(key);
  const dirs = [...new Set(outlines.flatMap(({ data }) => data?.directories ?? []))].sort();

  // Show the deepest directory that contains the selected key, or the only one. Otherwise, offer a choice.
  const dir = dirs.length === 1 ? dirs[0] : dirs.findLast((candidate) => isWithin(key, candidate));
  if (!dir) return [heading("settings", key), whenLoaded(outlines[0], () => directoryChooser(dirs))];

  const result = query(`settings ${dir}`, apiPath("settings", subtreeKey(dir)), POLLED);
  const historyPath = apiPath("edits", dir, { limit: 1, hidden: false });
  const latestEdit = query(historyPath, historyPath, { watchedKey: dir, isEditsOnly: true }).data?.edits[0];

  return [
    heading("settings", dir),
    whenLoaded(result, (report) => [
      replicasSection(report, latestEdit),
      unknownKeysSection(report),
      unknownLocalKeysSection(report),
      sourcesSection(report),
    ]),
  ];
}

/**
 * Asks the server which directories at, above or below `key` contain settings.
 * @param {string} key
 * @returns {QueryResult<{directories: string[]}>[]}
 */
function outlineQueries(key) {
  // If the user may not read `key`, ask instead about each prefix that the user may read.
  const readablePrefixes = (session.me?.read ?? []).map((pattern) => pattern.replace(/\*$/, ""));
  const starts = mayRead(key) ? [key] : readablePrefixes;

  return starts.map((start) => {
    const path = apiPath("settings", start, { outline: true });
    return query(`outline ${start}`, path, POLLED);
  });
}

/** @param {string[]} dirs */
function directoryChooser(dirs) {
  if (dirs.length === 0) {
    return emptyState("settings", "No settings here", [
      "A directory is listed here when a Rust program reads its settings from it with ",
      h("code", "Store::settings"), ".",
    ]);
  }

  const rows = dirs.map((dir) => ({ key: dir, cells: [keyLink(dir, "settings")] }));
  return pagedTable([{ title: "Directories with settings" }], rows);
}

/**
 * Renders a list such as "n1; web-1, web-2 (2 mirrors of n2)".
 * @param {Replica[]} replicas
 */
export function replicaNames(replicas) {
  return replicas.map(({ member, mirrors = 0, names = [] }, i) => {
    const group = [mirrors > 0 && `${formatCount(mirrors, "mirror")} of `, inlineText(member)];
    const listed = names.slice(0, NAMES_MAX).map((name, j) => [j > 0 && ", ", inlineText(name)]);
    const named = [listed, listed.length < mirrors && ", …", " (", group, ")"];
    return [i > 0 && "; ", listed.length > 0 ? named : group];
  });
}

/**
 * @param {SettingsReport} report
 * @param {Edit} [latestEdit]
 */
function replicasSection({ replicas }, latestEdit) {
  const rows = replicas.map((replica) => {
    const { member, mirrors, names, index, problem } = replica;
    const reason = problem && h("p.reason", keyLink(problem.key), ": ", inlineText(problem.reason));
    const cells = [
      h("b", replicaNames([replica])),
      [replicaBadge(replica, latestEdit), reason],
      replica.has_guard ? "on" : h("span.muted", "off"),
      index,
    ];
    return { key: `${member} ${mirrors} ${names}`, cells };
  });

  const subtitle = [
    "The running programs that use these settings. If one refuses an edit, it keeps its previous settings. ",
    "If its guard is on, an invalid edit can also be blocked or reverted.",
  ];
  const content = rows.length > 0
    ? pagedTable(REPLICA_COLUMNS, rows)
    : notice("info", "No running program uses these settings.", "Start the program to see its state.");
  return section("Replicas", subtitle, content);
}

/**
 * @param {ReplicaStatus} replica
 * @param {Edit} [latestEdit]
 */
function replicaBadge(replica, latestEdit) {
  if (!replica.is_reachable) return badge("warn", "unreachable");
  if (replica.problem) return badge("bad", `refuses ${refusedEdit(replica)}`);
  if (latestEdit && replica.index <= latestEdit.previous) {
    return [badge("warn", "behind"), h("p.reason", `Has not applied edit ${latestEdit.index}.`)];
  }
  return staleness() ? badge("plain", "unknown") : badge("good", "up to date");
}

/**
 * Names what a replica with a problem refuses.
 * @param {ReplicaStatus} replica
 */
function refusedEdit({ index, problem, refused }) {
  if (refused) return refused.or_later ? `edit ${refused.edit} and later ones` : `edit ${refused.edit}`;
  return problem && problem.index > index ? "the stored settings" : "an edit of its file";
}

/**
 * Lists the keys in the store that no replica reads.
 * @param {SettingsReport} report
 */
function unknownKeysSection({ unknown, unreported }) {
  // A replica that does not report its keys might read any key, so none can be called unknown.
  if (unreported.length > 0) {
    return notice("info", "The check for unknown keys is unavailable.",
      ["Upgrade these replicas, which do not report the keys they read: ", replicaNames(unreported), "."]);
  }

  const rows = Object.entries(unknown).map(([key, nearest]) => ({
    key,
    cells: [keyLink(key), suggestion(nearest)],
  }));
  if (rows.length === 0) return undefined;

  return section("Unknown keys",
    "No replica reads these keys, so they have no effect.",
    pagedTable([{ title: "Name" }, SUGGESTION_COLUMN], rows),
  );
}

/**
 * Lists the environment variables and the entries of configuration files that no replica reads.
 * @param {SettingsReport} report
 */
function unknownLocalKeysSection({ unknown_local: localKeys = [] }) {
  if (localKeys.length === 0) return undefined;

  const rows = localKeys.map(({ key, variable, nearest, replicas }) => {
    // The name is not a link, because the store does not contain this key.
    const name = h("code", inlineText(variable ?? key));
    const source = sourceLine(variable ? "environment" : "file", replicaNames(replicas));
    return { key: `${key} ${variable}`, cells: [name, source, suggestion(nearest)] };
  });
  return section("Unknown keys in files and variables",
    "No replica reads these, so they have no effect. Correct them where the replicas are deployed.",
    pagedTable([{ title: "Key or variable" }, { title: "Set in" }, SUGGESTION_COLUMN], rows),
  );
}

/** @param {string | null} nearestKey */
function suggestion(nearestKey) {
  return nearestKey ? ["Did you mean ", keyLink(nearestKey), "?"] : "No similar name";
}

/**
 * Shows where each setting's value comes from, such as the store or an environment variable.
 * @param {SettingsReport} report
 */
function sourcesSection({ keys, is_truncated: isTruncated }) {
  const rows = Object.entries(keys).map(([key, replicasBySource]) => {
    const sources = Object.entries(replicasBySource);
    const lines = sources.map(([source, replicas]) =>
      sourceLine(source, sources.length > 1 ? replicaNames(replicas) : "all replicas"));
    return { key, cells: [keyLink(key), lines] };
  });
  if (rows.length === 0) return undefined;

  const subtitle = [
    "If several sources set a key, the first in this order is used: ",
    "override, environment, store, environment-default, file, default.",
    isTruncated && " This list is incomplete, because there are more keys than a replica can report.",
  ];
  const columns = [{ title: "Key" }, { title: "Source", className: "wide" }];
  return section("Where the values come from", subtitle, pagedTable(columns, rows));
}

/**
 * @param {string} source
 * @param {Child} replicas
 */
function sourceLine(source, replicas) {
  return h("p.origin", sourceBadge(source), h("span.muted", replicas));
}

/** @param {string} source */
function sourceBadge(source) {
  if (source === "store") return badge("good", source);
  if (source === "default") return badge("plain", source);
  return badge("info", source);
}

/**
 * Renders a table in pages. The current page is remembered under the first column's title, so that title
 * must differ between the tables of this view.
 * @param {TableColumn[]} columns
 * @param {TableRow[]} rows
 */
function pagedTable(columns, rows) {
  const { offset, buttons } = paginate(columns[0].title, rows.length, ROWS_PER_PAGE);
  return h("div.card.list", table(columns, rows.slice(offset, offset + ROWS_PER_PAGE)), buttons);
}

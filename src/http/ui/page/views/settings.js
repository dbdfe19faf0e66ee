// Typed settings: which replica has which edit, where its values come from, and keys that none knows.

import { count, h, isWithin, mayRead, path, query, session, whole } from "../lib/index.js";
import {
  badge, empty, heading, inline, keyLink, loaded, notice, pages, section, table,
} from "../parts/index.js";

/** Replicas report outside of the keys that the stream of changes has. */
const POLLED = { isPolled: true };
const KEYS_PER_PAGE = 50;

/** @param {Route} route */
export function settingsView({ key }) {
  // A user who may not read `key` finds the settings at the start of each pattern of the roles.
  const asked = mayRead(key) ? [key] : (session.me?.read ?? []).map((pattern) => pattern.replace(/\*$/, ""));
  const outlines = asked.map((it) => query(`outline ${it}`, path("settings", it, { outline: true }), POLLED));
  const dirs = [...new Set(outlines.flatMap(({ data }) => data?.directories ?? []))].sort();
  const dir = dirs.findLast((it) => isWithin(key, it)) ?? (dirs.length === 1 && dirs[0]);
  if (!dir) return [heading("settings", key), loaded(outlines[0], () => choice(dirs))];

  const settings = query(`settings ${dir}`, path("settings", whole(dir)), POLLED);
  const latest = path("history", whole(dir), { edits: true, recursive: true, limit: 1 });
  const edit = query(latest, latest, { follows: dir }).data?.edits[0];
  const show = (/** @type {Settings} */ data) =>
    [replicas(data, edit), unknownKeys(data), unknownLocalKeys(data), origins(data)];
  return [heading("settings", dir), loaded(settings, show)];
}

/** @param {string[]} dirs */
function choice(dirs) {
  const rows = dirs.map((dir) => ({ key: dir, cells: [keyLink(dir, "settings")] }));
  return rows.length > 0 ? paged(["Directories with settings"], rows) : empty("settings", "No settings here",
    ["A directory appears when a Rust program follows it with ", h("code", "Store::settings"), "."]);
}

/** @param {Replica[]} list */
const names = (list) => list.map(({ member, mirrors }, i) =>
  [i > 0 && ", ", mirrors ? `${count(mirrors, "mirror")} of ` : "", inline(member)]);

/** @param {Settings} settings @param {Edit} [latest] The latest edit of the directory. */
function replicas({ members }, latest) {
  const rows = members.map((replica) => {
    const { member, mirrors, index, problem } = replica;
    const state = !replica.is_reachable ? badge("warn", "unreachable")
      : problem ? badge("bad", `refuses edit ${problem.index}`)
      : latest && index <= latest.previous ? badge("warn", "behind") : badge("good", "up to date");
    const reason = problem && h("p.reason", keyLink(problem.key), ": ", inline(problem.reason));
    const guard = replica.has_guard ? "on" : h("span.muted", "off");
    return { key: `${member} ${mirrors}`, cells: [h("b", names([replica])), [state, reason], guard, index] };
  });
  return section("Replicas", "A replica that refuses an edit keeps the settings from before it.",
    rows.length > 0 ? paged(["Replica", "State.wide", "Guard.mode", "At index.number"], rows)
      : notice("info", "No replica follows these settings now.", "Start the program to see its state."));
}

/** @param {Settings} settings */
function unknownKeys({ unknown, unreported }) {
  if (unreported.length > 0) {
    return notice("info", "Unknown keys cannot be found.", ["Upgrade ", names(unreported), " to see them."]);
  }
  const rows = Object.entries(unknown).map(([key, nearest]) =>
    ({ key, cells: [keyLink(key), nearest ? ["Did you mean ", keyLink(nearest), "?"] : "No similar name"] }));
  return rows.length > 0 && section("Unknown keys", "No replica reads these keys, so they have no effect.",
    paged(["Name", "Nearest known name.wide"], rows));
}

/**
 * A key that a variable sets on some replicas, or their file if `variable` is null.
 * @typedef {{key: string, variable: string | null, nearest: string | null, replicas: Replica[]}} LocalKey
 */

/** @param {Settings & {unknown_local?: LocalKey[]}} settings */
function unknownLocalKeys({ unknown_local = [] }) {
  const rows = unknown_local.map((unknown) => {
    const { key, variable, nearest } = unknown;
    const source = h("p.origin",
      badge("info", variable ? "environment" : "file"), h("span.muted", names(unknown.replicas)));
    const hint = nearest ? ["Did you mean ", keyLink(nearest), "?"] : "No similar name";
    // The name is not a link, because the store does not contain this key.
    return { key: `${key} ${variable}`, cells: [h("code", inline(variable ?? key)), source, hint] };
  });
  return rows.length > 0 && section("Unknown keys in files and variables",
    "No replica reads these, so they have no effect. Correct them where the replicas are deployed.",
    paged(["Key or variable", "Set in", "Nearest known name.wide"], rows));
}

/** @param {Settings} settings */
function origins({ keys, is_truncated }) {
  const rows = Object.entries(keys).map(([key, layers]) => {
    const isMixed = Object.keys(layers).length > 1;
    const lines = Object.entries(layers).map(([origin, users]) => h("p.origin",
      badge(origin === "store" ? "good" : origin === "default" ? "plain" : "info", origin),
      h("span.muted", isMixed ? names(users) : "all replicas")));
    return { key, cells: [keyLink(key), lines] };
  });
  return rows.length > 0 && section("Origins",
    ["The first of these layers wins: environment, store, environment-default, file, default.",
      is_truncated && " The type has more keys than replicas report."],
    paged(["Key", "Value comes from.wide"], rows));
}

/** @param {string[]} columns @param {Parameters<typeof table>[1]} rows */
function paged(columns, rows) {
  const { offset, buttons } = pages(columns[0], rows.length, KEYS_PER_PAGE);
  return h("div.card.list", table(columns, rows.slice(offset, offset + KEYS_PER_PAGE)), buttons);
}

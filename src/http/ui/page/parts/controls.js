// Small parts that all views share.

import { CODE, change, duration, h, href, keyOf, namesOf, now, number, remember } from "../lib/index.js";
import { icon } from "./icons.js";
import { inline, keyText } from "./text.js";

/** @typedef {"good" | "info" | "warn" | "bad"} Tone */

/**
 * A button that is `off` keeps the focus, which a disabled one would lose. An icon alone needs a `name`.
 * @param {Child} label @param {() => unknown} act
 * @param {{look?: string, icon?: IconName, name?: string, off?: boolean}} options
 */
export const button = (label, act, { look = "plain", icon: picture, name, off } = {}) =>
  h(`button.button.${look}`,
    { type: "button", "aria-label": name, title: name, "aria-disabled": off, onclick: () => off || act() },
    picture && icon(picture), label);

/** @param {Tone | "plain"} tone @param {Child[]} content */
export const badge = (tone, ...content) => h(`span.badge.${tone}`, content);

/** @param {Tone} tone @param {Child} title @param {Child} [text] @param {Child} [actions] */
export const notice = (tone, title, text, actions) =>
  h(`div.notice.${tone}`, { role: tone === "bad" ? "alert" : "status" }, icon(tone),
    h("div.grow", h("strong", title), text && h("p", text)), actions && h("div.actions", actions));

/** Fills a view that has nothing to show. @param {IconName} picture @param {Child[]} rest */
export const empty = (picture, ...[title, text, action]) =>
  h("div.empty", icon(picture), h("h2", title), h("p", text), action);

/** Shows data or its absence. @template T @param {Loaded<T>} result @param {(data: T) => Child} show */
export function loaded({ data, error }, show) {
  if (data) return show(data);
  if (!error) return h("p.loading", { role: "status" }, "Loading…");
  if (error.isTemporary) return empty("bad", inline(error.message), "The page tries again by itself.");
  if (error.code !== CODE.denied) return empty("bad", inline(error.message), "Try another key or text.");
  return empty("lock", "Your roles do not allow this", "Choose another key, or log in as another user.");
}

/** The heading of a view, with a link for each directory above. @param {string} view @param {string} key */
export function heading(view, key, /** @type {Child} */ actions = undefined) {
  const names = namesOf(key);
  const root = view === "keys" ? "All keys" : view[0].toUpperCase() + view.slice(1);
  const crumbs = [root, ...names].map((name, depth) => depth === names.length
    ? inline(name)
    : [h("a", { href: href(view, keyOf(names.slice(0, depth))) }, inline(name)), h("span.slash", "/")]);
  return h("header.heading", h("h1", { dir: "ltr" }, crumbs), h("div.actions", actions));
}

/** @param {Child} title @param {Child} remark @param {Child[]} content */
export const section = (title, remark, ...content) =>
  h("section", h("header", h("h2", title), remark && h("p.muted", remark)), content);

/** @param {string} key */
export const keyLink = (key, view = "keys") => h("a", { href: href(view, key) }, keyText(key));

/**
 * A table whose rows become blocks on a phone. A title can have a class, as in `TTL.number`.
 * @param {string[]} columns @param {{key: string, cells: Child[]}[]} rows
 */
export function table(columns, rows) {
  const heads = columns.map((column) => column.split("."));
  const cell = (/** @type {Child} */ content, /** @type {number} */ i) =>
    h(`td.${heads[i][1] ?? "text"}`, { "data-title": heads[i][0] }, content);
  return h("table",
    h("thead", h("tr", heads.map(([title, look = "text"]) => h(`th.${look}`, h("span", title))))),
    h("tbody", rows.map(({ key, cells }) => h("tr", { key, "data-key": key }, cells.map(cell)))));
}

/**
 * Buttons for the pages of a list, if it has several.
 * @param {number} offset @param {number} step @param {number} total @param {(offset: number) => void} go
 */
export function pager(offset, step, total, go, unit = "") {
  const end = Math.min(total, offset + step);
  const back = () => go(Math.max(0, offset - step));
  return (offset > 0 || end < total) && h("div.pager",
    h("span.muted", `${number(Math.min(offset + 1, end))}–${number(end)} of ${number(total)} ${unit}`),
    button("", back, { icon: "previous", name: "Previous page", off: offset === 0 }),
    button("", () => go(end), { icon: "next", name: "Next page", off: end === total }));
}

/** Pages through items in memory: returns offset and buttons. @param {string} id @param {number} total */
export function pages(id, total, step = 50, unit = "") {
  const state = remember(`pages ${id}`, () => ({ offset: 0 }));
  const offset = state.offset < total ? state.offset : 0;
  return { offset, buttons: pager(offset, step, total, (to) => change(state, { offset: to }), unit) };
}

/** The rest of a TTL. The page is drawn each second, so it counts down. @param {number} [expires] */
export const countdown = (expires) =>
  expires !== undefined && h("span.ttl", icon("clock"), duration(expires - now()));

/** An input with its label. @param {string} label @param {Props} props */
export const field = (label, props) =>
  h("label.field", h("span", label), h("input", { autocomplete: "off", spellcheck: "false", ...props }));

/** Returns the text of the input that caused an event. @param {Event} event */
export const typed = (event) => /** @type {HTMLInputElement} */ (event.target).value;

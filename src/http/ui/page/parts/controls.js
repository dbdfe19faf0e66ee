// Small building blocks that all views share, such as buttons, notices and tables.

import {
  ERROR_CODE, capitalize, connection, formatDuration, formatNumber, h, joinKey, remember, setState, splitKey,
  storeNow, viewUrl,
} from "../lib/index.js";
import { icon } from "./icons.js";
import { inlineText, keyText } from "./text.js";

/**
 * The colour of a badge or notice.
 * @typedef {"good" | "info" | "warn" | "bad"} Tone
 */

/**
 * @typedef {{title: string, className?: string}} TableColumn
 * @typedef {{key: string, cells: Child[]}} TableRow
 */

/**
 * @param {Child} label
 * @param {() => unknown} onClick
 * @param {object} options
 * @param {string} [options.classes] CSS classes, separated by dots.
 * @param {IconName} [options.iconName]
 * @param {string} [options.tooltip] Required if there is no label, because screen readers announce it.
 * @param {boolean} [options.isDisabled]
 */
export function button(label, onClick, { classes = "plain", iconName, tooltip, isDisabled } = {}) {
  const props = {
    type: "button",
    "aria-label": tooltip,
    title: tooltip,
    // The attribute `disabled` is not used, because it would take the keyboard focus away from the button.
    "aria-disabled": isDisabled,
    onclick() {
      if (!isDisabled) onClick();
    },
  };
  return h(`button.button.${classes}`, props, iconName && icon(iconName), label);
}

/**
 * @param {Tone | "plain"} tone
 * @param {Child[]} content
 */
export function badge(tone, ...content) {
  return h(`span.badge.${tone}`, content);
}

/**
 * Renders a message in a coloured box, optionally with buttons.
 * @param {Tone} tone
 * @param {Child} title
 * @param {Child} [text]
 * @param {Child} [actions]
 * @param {Child} [details] Blocks that follow the text.
 */
export function notice(tone, title, text, actions, details) {
  return h(`div.notice.${tone}`, { role: tone === "bad" ? "alert" : "status" },
    icon(tone),
    h("div.grow", h("strong", title), text && h("p", text), details),
    actions && h("div.actions", actions),
  );
}

/**
 * Renders a placeholder that explains why a view has nothing to show.
 * @param {IconName} iconName
 * @param {Child} title
 * @param {Child} text
 * @param {Child} [action]
 */
export function emptyState(iconName, title, text, action) {
  return h("div.empty", icon(iconName), h("h2", title), h("p", text), action);
}

/**
 * Renders the data of a query with `render`. While there is no data, shows "Loading…" or the error instead.
 * @template T
 * @param {QueryResult<T>} result
 * @param {(data: T) => Child} render
 */
export function whenLoaded({ data, error }, render) {
  if (data) {
    // If the whole server is unreachable, a banner already says so.
    const hasReloadFailed = error && !connection.error;
    const warning = hasReloadFailed && notice("warn", "This may be out of date.", inlineText(error.message));
    return [warning, render(data)];
  }
  if (!error) return h("p.loading", { role: "status" }, "Loading…");

  if (error.isTransient) {
    return emptyState("bad", inlineText(error.message), "The page retries automatically.");
  }
  if (error.code === ERROR_CODE.unauthorized) {
    const advice = "Choose another key, or log in as another user.";
    return emptyState("lock", "You do not have permission to see this", advice);
  }
  return emptyState("bad", inlineText(error.message), "Try another key or search term.");
}

/**
 * Renders the heading of a view as breadcrumbs, with a link to each directory above `key`.
 * @param {string} view
 * @param {string} key
 * @param {Child} [actions]
 * @param {Child} [besideTitle]
 */
export function heading(view, key, actions, besideTitle) {
  const names = splitKey(key);
  const rootLabel = view === "keys" ? "All keys" : capitalize(view);

  const breadcrumbs = [rootLabel, ...names].map((label, depth) => {
    if (depth === names.length) return inlineText(label);

    const href = viewUrl(view, joinKey(names.slice(0, depth)));
    return [h("a", { href }, inlineText(label)), h("span.slash", "/")];
  });
  const title = h("div.title", h("h1", { dir: "ltr" }, breadcrumbs), besideTitle);
  return h("header.heading", title, h("div.actions", actions));
}

/**
 * @param {Child} title
 * @param {Child} subtitle
 * @param {Child[]} content
 */
export function section(title, subtitle, ...content) {
  return h("section", h("header", h("h2", title), subtitle && h("p.muted", subtitle)), content);
}

/** @param {string} key */
export function keyLink(key, view = "keys") {
  return h("a", { href: viewUrl(view, key) }, keyText(key));
}

/**
 * Renders a table. On a phone, the rows become blocks without a header, so each cell carries its column's
 * title in `data-title`, where the style sheet can find it.
 * @param {TableColumn[]} columns
 * @param {TableRow[]} rows
 */
export function table(columns, rows) {
  const headers = columns.map(({ title, className = "text" }) => h(`th.${className}`, h("span", title)));

  const body = rows.map((row) => {
    const cells = row.cells.map((content, i) => {
      const { title, className = "text" } = columns[i];
      return h(`td.${className}`, { "data-title": title }, content);
    });
    return h("tr", { key: row.key, "data-key": row.key }, cells);
  });
  return h("table", h("thead", h("tr", headers)), h("tbody", body));
}

/**
 * Renders the position in a list, as in "1–50 of 2,000", with buttons for the previous and the next page.
 * Renders nothing if the whole list is visible.
 * @param {number} offset The position of the first visible item.
 * @param {number} pageSize
 * @param {number} total
 * @param {(offset: number) => void} setOffset
 */
export function pager(offset, pageSize, total, setOffset, unit = "") {
  const end = Math.min(total, offset + pageSize);
  const isFirst = offset === 0;
  const isLast = end === total;
  if (isFirst && isLast) return undefined;

  const range = `${formatNumber(Math.min(offset + 1, end))}–${formatNumber(end)}`;
  const showPrevious = () => setOffset(Math.max(0, offset - pageSize));
  const showNext = () => setOffset(end);
  return h("div.pager",
    h("span.muted", `${range} of ${formatNumber(total)} ${unit}`),
    button("", showPrevious, { iconName: "previous", tooltip: "Previous page", isDisabled: isFirst }),
    button("", showNext, { iconName: "next", tooltip: "Next page", isDisabled: isLast }),
  );
}

/**
 * Remembers the current page of a list that is already loaded. Returns the offset of the first item to
 * show, and the buttons that change the page.
 * @param {string} id
 * @param {number} total
 * @param {number} pageSize
 */
export function paginate(id, total, pageSize, unit = "") {
  const state = remember(`pages ${id}`, () => ({ offset: 0 }));

  // If the list has shrunk so much that the current page is gone, show the first one.
  const offset = state.offset < total ? state.offset : 0;
  const buttons = pager(offset, pageSize, total, (next) => setState(state, { offset: next }), unit);
  return { offset, buttons };
}

/**
 * Renders the time until a key expires, if it does. It counts down because the page is redrawn every second.
 * @param {number} [expires]
 */
export function countdown(expires) {
  if (expires === undefined) return undefined;
  return h("span.ttl", icon("clock"), formatDuration(expires - storeNow()));
}

/**
 * Renders an input with its label.
 * @param {string} label
 * @param {Props} props
 */
export function field(label, props) {
  const input = h("input", { autocomplete: "off", spellcheck: "false", ...props });
  return h("label.field", h("span", label), input);
}

/**
 * Returns the text of the input that fired an event.
 * @param {Event} event
 */
export function inputValue(event) {
  return /** @type {HTMLInputElement} */ (event.target).value;
}

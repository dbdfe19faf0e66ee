// The tree beside the views of a key. It reads only the directories that are open, one page of each.

import { h, href, isWithin, keyOf, namesOf, number, parentOf, redraw, remember } from "../../lib/index.js";
import { countdown, icon } from "../../parts/index.js";
import { PAGE, listing, nodeLabel } from "./listing.js";

/** The open directories, and the key for which those above it were opened. */
const state = { open: new Set(["/"]), selected: "/" };

/** @param {Route} route */
export function tree(route) {
  if (state.selected !== route.key) {
    for (let key = parentOf(route.key); key !== "/"; key = parentOf(key)) state.open.add(key);
  }
  state.selected = route.key;
  const rows = item({ key: "/", dir: true }, route);
  return h("nav.side", { "aria-label": "Tree" }, h("div.tree", { role: "tree", onkeydown }, rows));
}

/** @param {KeyNode} node @param {Route} route @returns {Child} */
function item(node, route) {
  const { key, dir } = node;
  const isOpen = dir && state.open.has(key);
  const isSelected = key === route.key;
  const target = route.view === "search" && !dir ? href("keys", key) : href(route.view, key, route.text);
  const onclick = (/** @type {Event} */ event) => {
    event.preventDefault();
    toggle(key);
  };
  const onSelected = (/** @type {Element} */ marker) => {
    marker.scrollIntoView({ block: "nearest" });
    // A large directory would push all others out of sight.
    if (dir && !isOpen && (node.count ?? 0) <= PAGE.tree) toggle(key);
  };
  // The tab key stops only at the root and at the selected row. Arrow keys reach the others.
  const tabindex = isSelected || key === "/" ? 0 : -1;
  const props = { href: target, "data-key": key, "aria-expanded": dir && Boolean(isOpen) };
  return [
    row("a", key, { ...props, tabindex, "aria-selected": isSelected },
      key !== "/" && h("span.twisty", dir ? { onclick } : {}, dir && icon("next")),
      nodeLabel(node), isSelected && h("i", { mounted: onSelected }),
      h("span.aside", countdown(node.expires) || (node.count !== undefined && number(node.count)))),
    isOpen && children(key, route),
  ];
}

/** @param {string} dir @param {Route} route */
function children(dir, route) {
  const { page, go } = listing("tree", dir);
  if (!page.data?.children) return undefined;
  const { children, offset, total } = page.data;

  // The page turns once to the selected key, or to the directory that leads to it.
  const shown = remember(`shown ${dir}`, () => ({ key: "" }));
  if (shown.key !== route.key && route.key !== dir && isWithin(route.key, dir)) {
    const names = namesOf(route.key).slice(0, namesOf(dir).length + 1);
    if (total > PAGE.tree && !children.some(({ key }) => key === keyOf(names))) go({ from: names.at(-1) });
  }
  shown.key = route.key;

  const turn = (/** @type {string} */ side, /** @type {number} */ others, /** @type {number} */ to) =>
    others > 0 && row("button.more", `${dir}/${side}`, { onclick: () => go({ offset: to }) },
      `${number(others)} ${side}…`);
  return [
    turn("before", Math.min(offset, total), Math.max(0, Math.min(offset, total) - PAGE.tree)),
    children.map((child) => item(child, route)),
    turn("more", total - offset - children.length, offset + children.length),
  ];
}

/** @param {string} tag @param {string} key @param {Props} props @param {Child[]} rest */
function row(tag, key, props, ...rest) {
  const depth = namesOf(key).length;
  const mounted = (/** @type {HTMLElement} */ element) => element.style.setProperty("--depth", `${depth}`);
  return h(tag, { key, role: "treeitem", "aria-level": depth + 1, tabindex: -1, mounted, ...props }, rest);
}

/** @param {string} key */
function toggle(key) {
  if (key === "/" || !state.open.delete(key)) state.open.add(key);
  redraw();
}

/** Moves as in a file manager. @param {KeyboardEvent & {target: HTMLElement}} event */
function onkeydown(event) {
  const { target } = event;
  const rows = /** @type {HTMLElement[]} */ ([...document.querySelectorAll("[role=treeitem]")]);
  const [at, key] = [rows.indexOf(target), target.dataset.key ?? ""];
  const parent = () => rows.find((other) => other.dataset.key === parentOf(key));
  /** @type {Record<string, () => unknown>} */
  const moves = {
    ArrowDown: () => rows[at + 1]?.focus(),
    ArrowUp: () => rows[at - 1]?.focus(),
    ArrowRight: () => (target.ariaExpanded === "false" ? toggle(key) : rows[at + 1]?.focus()),
    ArrowLeft: () => (target.ariaExpanded === "true" ? toggle(key) : parent()?.focus()),
    Home: () => rows[0].focus(),
    End: () => rows.at(-1)?.focus(),
  };
  if (!moves[event.key] || event.altKey) return;
  event.preventDefault();
  moves[event.key]();
}

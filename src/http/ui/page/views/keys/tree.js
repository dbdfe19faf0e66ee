// The tree of keys in the sidebar. It loads only the expanded directories, and only one page of each.

import {
  formatNumber, h, isWithin, joinKey, nameOf, parentOf, redraw, remember, splitKey, viewUrl,
} from "../../lib/index.js";
import { countdown, icon } from "../../parts/index.js";
import { PAGE_SIZES, listingQuery, nodeLabel, unsavedChildren } from "./listing.js";

const expandedDirs = new Set(["/"]);

/** The key that was selected when the tree was last drawn. */
let lastSelectedKey = "/";

/** @param {Route} route */
export function tree(route) {
  // Expand the directories above a newly selected key. This happens only once, so that the user can
  // collapse them again.
  if (route.key !== lastSelectedKey) {
    for (let dir = parentOf(route.key); dir !== "/"; dir = parentOf(dir)) {
      expandedDirs.add(dir);
    }
    lastSelectedKey = route.key;
  }

  const rows = nodeRows({ key: "/", dir: true }, route);
  return h("nav.side", { "aria-label": "Tree" }, h("div.tree", { role: "tree", onkeydown: onKeyDown }, rows));
}

/**
 * Renders the row of a node, followed by the rows of its children if it is expanded.
 * @param {KeyNode} node
 * @param {Route} route
 * @returns {Child}
 */
function nodeRows(node, route) {
  const { key, dir } = node;
  const isExpanded = Boolean(dir) && expandedDirs.has(key);
  const isSelected = key === route.key;

  /** @param {Element} marker */
  function onSelected(marker) {
    marker.scrollIntoView({ block: "nearest" });
    // Expand a directory only if it is small, because a large one would push all other rows off the screen.
    if (dir && !isExpanded && (node.count ?? 0) <= PAGE_SIZES.tree) toggleExpanded(key);
  }

  // A click stays in the current view. But a search can only be narrowed to a directory, so a file is opened.
  const leavesSearch = route.view === "search" && !dir;
  const props = {
    href: leavesSearch ? viewUrl("keys", key) : viewUrl(route.view, key, route.searchText),
    "data-key": key,
    "aria-expanded": dir ? isExpanded : undefined,
    // The Tab key stops only at the root and at the selected row. The arrow keys reach the other rows.
    tabindex: isSelected || key === "/" ? 0 : -1,
    "aria-selected": isSelected,
  };

  const childCount = node.count !== undefined && formatNumber(node.count);
  const row = treeRow("a", key, props,
    key !== "/" && expandArrow(node),
    nodeLabel(node),
    // This empty element exists only in the selected row, so `onSelected` runs once per selection.
    isSelected && h("i", { mounted: onSelected }),
    h("span.aside", countdown(node.expires) ?? childCount),
  );
  return [row, isExpanded && childRows(key, route)];
}

/**
 * Renders the arrow that expands or collapses a directory. A file gets an empty space of the same width.
 * @param {KeyNode} node
 */
function expandArrow({ key, dir }) {
  if (!dir) return h("span.twisty");

  /** @param {Event} event */
  function onclick(event) {
    // The arrow is inside the row's link, which the browser would otherwise follow.
    event.preventDefault();
    toggleExpanded(key);
  }
  return h("span.twisty", { onclick }, icon("next"));
}

/**
 * Renders one page of a directory's children, between rows that lead to the previous and the next page.
 * @param {string} dir
 * @param {Route} route
 */
function childRows(dir, route) {
  const { result, setOptions } = listingQuery("tree", dir);
  const unsaved = unsavedChildren(dir, result.data?.children).map((child) => nodeRows(child, route));
  if (!result.data?.children) return result.error && unsaved;
  const { children, offset, total } = result.data;

  // When a key below this directory becomes selected, jump to the page with the child that leads to it.
  // This happens only once, so that the user can go to other pages afterwards.
  const lastSelection = remember(`selection ${dir}`, () => ({ key: "" }));
  if (route.key !== lastSelection.key && route.key !== dir && isWithin(route.key, dir)) {
    const childKey = joinKey(splitKey(route.key).slice(0, splitKey(dir).length + 1));
    const isOnPage = children.some(({ key }) => key === childKey);
    if (!isOnPage && total > PAGE_SIZES.tree) setOptions({ from: nameOf(childKey) });
  }
  lastSelection.key = route.key;

  /**
   * @param {string} label
   * @param {number} count
   * @param {number} targetOffset
   */
  function pageRow(label, count, targetOffset) {
    const onclick = () => setOptions({ offset: targetOffset });
    return treeRow("button.more", `${dir}/${label}`, { onclick }, `${formatNumber(count)} ${label}…`);
  }

  const countBefore = Math.min(offset, total);
  const countAfter = total - offset - children.length;
  return [
    unsaved,
    countBefore > 0 && pageRow("before", countBefore, Math.max(0, countBefore - PAGE_SIZES.tree)),
    children.map((child) => nodeRows(child, route)),
    countAfter > 0 && pageRow("more", countAfter, offset + children.length),
  ];
}

/**
 * Renders a row, indented by the depth of `key`.
 * @param {string} selector
 * @param {string} key
 * @param {Props} props
 * @param {Child[]} content
 */
function treeRow(selector, key, props, ...content) {
  const depth = splitKey(key).length;

  /** @type {Props} */
  const defaults = {
    key,
    role: "treeitem",
    "aria-level": depth + 1,
    tabindex: -1,
    // The Content Security Policy forbids the `style` attribute, so the depth is set through the DOM.
    mounted: (element) => element.style.setProperty("--depth", String(depth)),
  };
  return h(selector, { ...defaults, ...props }, content);
}

/**
 * Expands or collapses a directory. The root always stays expanded.
 * @param {string} dir
 */
function toggleExpanded(dir) {
  if (dir !== "/" && expandedDirs.has(dir)) {
    expandedDirs.delete(dir);
  } else {
    expandedDirs.add(dir);
  }
  redraw();
}

/**
 * Lets the arrow keys, Home and End move through the tree, as in a file manager.
 * @param {KeyboardEvent & {target: HTMLElement}} event
 */
function onKeyDown(event) {
  // Alt with an arrow key is the browser's shortcut for going back or forward.
  if (event.altKey) return;

  const focusedRow = event.target;
  const key = focusedRow.dataset.key ?? "";
  const rows = /** @type {HTMLElement[]} */ ([...document.querySelectorAll("[role=treeitem]")]);
  const position = rows.indexOf(focusedRow);

  switch (event.key) {
    case "ArrowDown":
      rows[position + 1]?.focus();
      break;
    case "ArrowUp":
      rows[position - 1]?.focus();
      break;
    case "ArrowRight":
      if (focusedRow.ariaExpanded === "false") {
        toggleExpanded(key);
      } else {
        rows[position + 1]?.focus();
      }
      break;
    case "ArrowLeft":
      if (focusedRow.ariaExpanded === "true") {
        toggleExpanded(key);
      } else {
        rows.find((row) => row.dataset.key === parentOf(key))?.focus();
      }
      break;
    case "Home":
      rows[0].focus();
      break;
    case "End":
      rows.at(-1)?.focus();
      break;
    default:
      return;
  }
  event.preventDefault();
}

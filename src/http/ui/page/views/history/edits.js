// The history of a key or directory: its edits, newest first.

import {
  change, duration, h, isWithin, mayRead, mayWrite, now, parentOf, path, query, remember, time, whole,
} from "../../lib/index.js";
import { button, empty, heading, inline, loaded } from "../../parts/index.js";
import { REPLACEMENT, changeList } from "./changes.js";
import { previewRevert } from "./revert.js";

/** Edits on a page. */
const PAGE = 15;

/** @param {Route} route */
export function historyView({ key }) {
  // `starts` has the newest index of each page that the user has turned to.
  const state = remember(`history ${key}`, () => ({ starts: /** @type {number[]} */ ([]) }));
  const until = state.starts.at(-1);
  const parameters = { edits: true, recursive: mayRead(whole(key), true), hidden: true, limit: PAGE, until };
  const history = query(`edits ${key}`, path("history", whole(key), parameters), { follows: key });

  const show = (/** @type {{edits: Edit[], more?: boolean}} */ { edits, more }) => {
    if (edits.length === 0 && !until) {
      return empty("clock", "No edits to show", "The store keeps its latest edits of keys without a TTL.");
    }
    const newer = () => change(state, { starts: state.starts.slice(0, -1) });
    const older = () => change(state, { starts: [...state.starts, edits[edits.length - 1].previous] });
    return [
      h("ol.timeline", edits.map((edit) => entry(key, edit))),
      h("div.pager", h("span.muted.grow", !more && "The history reaches back to here."),
        (more || until !== undefined) &&
          [button("Newer", newer, { off: !until }), button("Older", older, { off: !more })]),
    ];
  };
  return [heading("history", key), loaded(history, show)];
}

/** @param {string} key @param {Edit} edit */
function entry(key, edit) {
  const { index, author, authorKind, note, changes } = edit;
  const at = Date.parse(edit.time);
  // A revert touches as little as it can: the deepest key that has all changes and that can be named.
  const keys = changes.map(({ node }) => (isWithin(node.key, key) ? node.key : key));
  let scope = keys[0];
  while (scope !== key && (scope.includes(REPLACEMENT) || !keys.every((it) => isWithin(it, scope)))) {
    scope = parentOf(scope);
  }
  const isDir = changes.some(({ node }) => node.dir || node.key !== scope);
  const mayRevert = mayRead(whole(scope), isDir) && mayWrite(whole(scope), isDir);
  return h("li", { key: index, "data-index": index },
    h("header",
      h("div.grow",
        h(note ? "h2" : "h2.muted", note ? inline(note) : "No note"),
        h("p.facts",
          author && h("span", authorKind !== "user" && `${authorKind} `, h("b", inline(author))),
          h("time", { datetime: edit.time, title: `${duration(now() - at)} ago` }, time(at)),
          h("span", `Index ${index}`))),
      mayRevert && button("Revert…", () => previewRevert(scope, edit), { icon: "undo" })),
    changeList(`edit ${index}`, key, changes, [edit.previous, index]));
}

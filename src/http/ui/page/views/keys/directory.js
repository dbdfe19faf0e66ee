// A directory: the table of its children, and the dialogs for a new key, its TTL and a download.

import {
  addDraft, call, drafts, h, href, keyOf, mayCreateIn, mayRead, mayWrite, nameOf, namesOf, parentOf, path,
  pendingDrafts, send, size, whole,
} from "../../lib/index.js";
import {
  Mistake, announce, button, countdown, empty, field, keyText, openDialog, pager, preview, table, typed,
} from "../../parts/index.js";
import { writeAndVerify } from "../verdict.js";
import { PAGE, nodeLabel } from "./listing.js";

/** @param {string} key */
export const directoryActions = (key) => [
  mayCreateIn(key) && button("New key", () => askForKey(key), { look: "primary.new", icon: "add" }),
  mayRead(whole(key), true) && button("Download", () => askForDownload(key), { icon: "download" }),
  key !== "/" && mayWrite(key) && button("Set TTL", () => askForTtl(key), { icon: "clock" }),
];

/** @param {Listing} data @param {(to: {offset?: number, from?: string}) => void} go */
export function directoryTable({ node, children = [], offset, total }, go) {
  const unsaved = pendingDrafts()
    .filter(({ key, base }) => !base && parentOf(key) === node.key && !children.some((it) => it.key === key))
    .map(({ key, kind, text }) => ({ key, dir: kind === "mkdir", value: text.slice(0, 200) }));
  if (total + unsaved.length === 0) return empty("dir", "No keys yet", "Keys appear when they are written.");
  const oninput = (/** @type {Event} */ event) => go({ from: typed(event) || undefined });
  const jump = { key: node.key, "aria-label": "Jump to a name", placeholder: "Jump to a name", oninput };
  return h("div.card.list",
    (total > PAGE.view || offset > 0) &&
      h("header", h("input", jump), pager(offset, PAGE.view, total, (to) => go({ offset: to }))),
    table(["Name.name", "Value.preview", "TTL.number", "Size.detail"], [...unsaved, ...children].map(row)));
}

/** @param {KeyNode} node */
function row(node) {
  const name = h("a.node", { href: href("keys", node.key) }, nodeLabel(node));
  const bytes = node.size !== undefined && size(node.size);
  return { key: node.key, cells: [name, preview(node), countdown(node.expires), bytes] };
}

/** @param {string} dir */
function askForKey(dir) {
  openDialog(() => ({
    title: ["New key in ", keyText(dir)],
    body: [
      field("Name", { name: "name", required: true, placeholder: "port, or db/url", autocapitalize: "none" }),
      h("p.muted", "End the name with / to create a directory."),
    ],
    action: "Continue",
    async submit({ name }) {
      const key = keyOf(namesOf(`${dir}/${name}`));
      if (key === dir) throw new Mistake("Type a name other than /, . and ..");
      if (!mayWrite(key)) throw new Mistake("Your roles do not allow this key. Choose another name.");
      const exists = await call(path("nodes", key, { limit: 1 })).then(Boolean, () => false);
      if (exists) throw new Mistake("This key exists already. Choose another name, or cancel and open it.");
      if (!drafts.has(key)) addDraft(key, name.endsWith("/") ? "mkdir" : "set");
      location.hash = href("keys", key);
    },
  }));
}

/** A transaction cannot change the TTL of a directory, so this is written at once. @param {string} key */
function askForTtl(key) {
  openDialog(() => ({
    title: ["Set the TTL of ", keyText(key)],
    body: [
      h("p", "When the TTL ends, the directory is deleted with all keys in it. The TTL starts at once."),
      field("TTL in seconds", { name: "ttl", type: "number", min: 1, placeholder: "Never expires" }),
    ],
    action: "Set TTL",
    async submit({ ttl }) {
      // The request has no condition, and would empty a file that has replaced the directory.
      if (!(await call(path("nodes", key))).node.dir) throw new Mistake("This key is no longer a directory.");
      const verdict = await writeAndVerify(path("keys", key, { dir: true, prevExist: true, ttl }), "PUT");
      announce(ttl ? "The TTL is set." : "The directory has no TTL now.", verdict && ` ${verdict}`);
    },
  }));
}

/** @param {string} key */
function askForDownload(key) {
  openDialog(() => ({
    title: ["Download ", keyText(key)],
    body: [
      h("p", "The file has all keys as JSON, with secrets. ", h("code", "spinney import"), " reads it."),
      h("p.muted", "Bytes that are not UTF-8 are replaced. An export as YAML keeps them."),
    ],
    action: "Download",
    async submit() {
      const response = await send(path("keys", whole(key), { recursive: true, hidden: true }));
      const url = URL.createObjectURL(await response.blob());
      const download = `${nameOf(key) || "keys"}.json`;
      Object.assign(document.createElement("a"), { href: url, download }).click();
      setTimeout(() => URL.revokeObjectURL(url), 60_000);
    },
  }));
}

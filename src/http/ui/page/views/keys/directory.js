// Shows a directory as a table of its children, with dialogs that create a key, set a TTL and download it.

import {
  addDraft, apiPath, callApi, drafts, formatSize, h, joinKey, mayCreateIn, mayRead, mayWrite, nameOf,
  parentOf, pendingDrafts, sendRequest, splitKey, subtreeKey, viewUrl,
} from "../../lib/index.js";
import {
  FormError, button, countdown, emptyState, field, inputValue, keyText, openDialog, pager, reportSuccess,
  table, valuePreview,
} from "../../parts/index.js";
import { writeAndVerify } from "../verdict.js";
import { PAGE_SIZES, nodeLabel } from "./listing.js";

const COLUMNS = [
  { title: "Name", className: "name" },
  { title: "Value", className: "preview" },
  { title: "TTL", className: "number" },
  { title: "Size", className: "detail" },
];

/** Maximum length of an unsaved value in the table. The server truncates stored values similarly. */
const PREVIEW_CHARACTERS_MAX = 200;

/** The page cannot tell when the browser has saved a download, so it frees the data after this time. */
const DOWNLOAD_LIFETIME_MS = 60_000;

/**
 * Renders the buttons for the actions that the user may perform on a directory.
 * @param {string} dir
 */
export function directoryActions(dir) {
  const actions = [];
  if (mayCreateIn(dir)) {
    actions.push(button("New key", () => openNewKeyDialog(dir), { classes: "primary.new", iconName: "add" }));
  }
  if (mayRead(subtreeKey(dir), true)) {
    actions.push(button("Download", () => openDownloadDialog(dir), { iconName: "download" }));
  }
  if (dir !== "/" && mayWrite(dir)) {
    actions.push(button("Set TTL", () => openTtlDialog(dir), { iconName: "clock" }));
  }
  return actions;
}

/**
 * Renders one page of a directory. New keys that are not saved yet are listed first.
 * @param {Listing} listing
 * @param {(options: import("./listing.js").ListingOptions) => void} setOptions
 */
export function directoryTable({ node, children = [], offset, total }, setOptions) {
  const unsaved = unsavedChildren(node.key, children);
  if (total === 0 && unsaved.length === 0) {
    return emptyState("dir", "No keys yet", "Keys appear here as soon as they are written.");
  }

  const hasSeveralPages = total > PAGE_SIZES.table || offset > 0;
  const pageControls = hasSeveralPages && h("header",
    h("input", {
      key: node.key,
      "aria-label": "Jump to a name",
      placeholder: "Jump to a name",
      oninput: (event) => setOptions({ from: inputValue(event) || undefined }),
    }),
    pager(offset, PAGE_SIZES.table, total, (next) => setOptions({ offset: next })),
  );
  return h("div.card.list", pageControls, table(COLUMNS, [...unsaved, ...children].map(childRow)));
}

/**
 * Returns a node for each key that the user has created in `dir`, but has not saved yet.
 * @param {string} dir
 * @param {KeyNode[]} storedChildren These keys are already listed, so they are skipped.
 */
function unsavedChildren(dir, storedChildren) {
  const nodes = [];
  for (const { key, base, kind, text } of pendingDrafts()) {
    const isNewChild = !base && parentOf(key) === dir;
    if (isNewChild && !storedChildren.some((child) => child.key === key)) {
      nodes.push({ key, dir: kind === "mkdir", value: text.slice(0, PREVIEW_CHARACTERS_MAX) });
    }
  }
  return nodes;
}

/** @param {KeyNode} node */
function childRow(node) {
  const link = h("a.node", { href: viewUrl("keys", node.key) }, nodeLabel(node));
  const size = node.size !== undefined && formatSize(node.size);
  return { key: node.key, cells: [link, valuePreview(node), countdown(node.expires), size] };
}

/**
 * Asks for the name of a new key, and starts a draft for it. Nothing is written until the user saves.
 * @param {string} dir
 */
function openNewKeyDialog(dir) {
  /** @param {Record<string, string>} fields */
  async function submit({ name }) {
    const key = joinKey(splitKey(`${dir}/${name}`));
    if (key === dir) {
      throw new FormError("Enter a name other than “/”, “.” or “..”.");
    }
    if (!mayWrite(key)) {
      throw new FormError("You do not have permission to write this key. Choose another name.");
    }
    if (await keyExists(key)) {
      throw new FormError("This key already exists. Choose another name, or cancel and edit that key.");
    }

    if (!drafts.has(key)) addDraft(key, name.endsWith("/") ? "mkdir" : "set");
    location.hash = viewUrl("keys", key);
  }

  const placeholder = "For example, port or db/url";
  openDialog(() => ({
    title: ["New key in ", keyText(dir)],
    body: [
      field("Name", { name: "name", required: true, placeholder, autocapitalize: "none" }),
      h("p.muted", "End the name with / to create a directory."),
    ],
    submitLabel: "Continue",
    submit,
  }));
}

/**
 * Whether a key exists. Any error counts as "no", which is safe because saving checks it again.
 * @param {string} key
 */
async function keyExists(key) {
  try {
    await callApi(apiPath("nodes", key, { limit: 1 }));
    return true;
  } catch {
    return false;
  }
}

/**
 * Asks for a directory's TTL, and writes it immediately. It cannot be saved together with other edits,
 * because a transaction cannot change the TTL of a directory.
 * @param {string} dir
 */
function openTtlDialog(dir) {
  /** @param {Record<string, string>} fields */
  async function submit({ ttl }) {
    // If another client has replaced the directory by a file, the write below would erase that file's value.
    const { node } = await callApi(apiPath("nodes", dir));
    if (!node.dir) throw new FormError("This key is no longer a directory.");

    const verdict = await writeAndVerify(apiPath("keys", dir, { dir: true, prevExist: true, ttl }), "PUT");
    reportSuccess(ttl ? "The TTL was set." : "The directory will not expire.", verdict && ` ${verdict}`);
  }

  openDialog(() => ({
    title: ["Set the TTL of ", keyText(dir)],
    body: [
      h("p",
        "When the time to live (TTL) runs out, the directory and everything in it are deleted. ",
        "The countdown starts as soon as you confirm."),
      field("TTL in seconds", { name: "ttl", type: "number", min: 1, placeholder: "Never expires" }),
    ],
    submitLabel: "Set TTL",
    submit,
  }));
}

/** @param {string} dir */
function openDownloadDialog(dir) {
  openDialog(() => ({
    title: ["Download ", keyText(dir)],
    body: [
      h("p",
        "The JSON file contains all keys in this directory, including secrets. You can load it with ",
        h("code", "spinney import"), "."),
      h("p.muted",
        "Bytes that are not valid UTF-8 are lost. To keep binary values, use ",
        h("code", "spinney export --format yaml"), " instead."),
    ],
    submitLabel: "Download",
    submit: () => download(dir),
  }));
}

/** @param {string} dir */
async function download(dir) {
  // A plain link to the API would not carry the user's password, so fetch the data and link to the copy.
  const response = await sendRequest(apiPath("keys", subtreeKey(dir), { recursive: true, hidden: true }));
  const url = URL.createObjectURL(await response.blob());

  const link = document.createElement("a");
  link.href = url;
  link.download = `${nameOf(dir) || "keys"}.json`;
  link.click();

  setTimeout(() => URL.revokeObjectURL(url), DOWNLOAD_LIFETIME_MS);
}

// The view of a key: a directory, a file, or an unsaved edit of it.

import { CODE, addDraft, count, discard, drafts, h, href, mayWrite } from "../../lib/index.js";
import {
  badge, button, countdown, empty, heading, inline, loaded, masked, notice, valueView,
} from "../../parts/index.js";
import { directoryActions, directoryTable } from "./directory.js";
import { editor } from "./editor.js";
import { listing } from "./listing.js";

/** @param {Route} route */
export function keysView({ key }) {
  const { page, position, go } = listing("view", key);
  const [seen, draft] = [page.data, drafts.get(key)];
  if (draft?.kind === "set") return [heading("keys", key), seen && facts(seen), editor(draft)];

  const fate = draft?.kind !== "remove" ? "key will be created as a directory"
    : draft.base?.dir ? "directory will be deleted with all its keys" : "key will be deleted";
  const unsaved = draft &&
    notice("warn", `This ${fate} when you save.`, "", button("Discard", () => discard([draft])));
  if (page.error?.code === CODE.missing) return [heading("keys", key), unsaved || missing(key)];

  const isMasked = seen?.node.secret && !(position.reveal && ("value" in seen.node || seen.node.base64));
  const actions = seen && !draft && [
    seen.node.dir ? directoryActions(key) : !isMasked && mayWrite(key) &&
      button("Edit", () => addDraft(key, "set", seen), { look: "primary.edit", icon: "edit" }),
    seen.node.secret && button(isMasked ? "Reveal" : "Hide", () => go({ reveal: !position.reveal })),
    key !== "/" && mayWrite(key, seen.node.dir) &&
      button("Delete", () => addDraft(key, "remove", seen), { icon: "remove" }),
  ];
  const secret = h("div.card", h("p.row", masked(), h("span.muted", "Reveal it to read or edit it.")));
  const content = (/** @type {Listing} */ data) =>
    data.node.dir ? directoryTable(data, go) : isMasked ? secret : valueView(data.node);
  return [heading("keys", key, actions), loaded(page, (data) => [facts(data), unsaved, content(data)])];
}

/** @param {Listing} seen */
const facts = ({ node, total }) => h("p.facts",
  node.dir && h("span", count(total, "key")),
  Boolean(node.modified) && h("span", `${node.dir ? "Created" : "Written"} at index ${node.modified}`),
  node.v3 && h("span", "Key in the v3 API: ", inline(node.v3)),
  node.expires && h("span", "Expires in ", countdown(node.expires)),
  node.leased && badge("info", "kept alive by a process"),
  node.secret && badge("warn", "secret"),
  !mayWrite(node.key) && !node.dir && badge("plain", "read-only"));

/** @param {string} key */
const missing = (key) => empty("file", "This key does not exist",
  [h("a", { href: href("history", key) }, "Its history"), " shows whether it was deleted, and restores it."],
  mayWrite(key) && button("Create it", () => addDraft(key, "set"), { icon: "add" }));

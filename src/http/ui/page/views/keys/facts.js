// The details below the heading of a key: who changed it and when, its lifetime, and its name in the v3 API.

import {
  V3_ESCAPE, V3_OWN_VALUE, V3_RELATIVE_DIR, formatAge, formatCount, formatTime, h, isWithin, mayWrite, nameOf,
  parentOf, splitKey, storeNow, viewUrl,
} from "../../lib/index.js";
import { badge, copyButton, countdown, exactText, inlineText, keyLink, keyText } from "../../parts/index.js";

/** @param {Listing} listing */
export function nodeFacts(listing) {
  const { node, total, expires_with: expiringDir } = listing;
  const { key, v3 } = node;
  const explanation = explainName(key);

  return [
    h("p.facts",
      node.dir && h("span", formatCount(node.count ?? total, "key")),
      lastEdit(listing),
      v3 && h("span", "Key in the v3 API: ", exactText(v3), copyButton("the v3 key", () => v3)),
      expiringDir
        ? h("span", "Expires with ", keyLink(expiringDir.key), " in ", countdown(expiringDir.expires))
        : node.expires && h("span", "Expires in ", countdown(node.expires)),
      node.lease && h("span", "Lease ", h("code", node.lease)),
      node.leased && badge("info", "kept alive by a process"),
      node.secret && badge("warn", "secret"),
      !node.dir && !mayWrite(key) && badge("plain", "read-only"),
    ),
    explanation && h("p.muted", explanation),
  ];
}

/**
 * Says who last changed a file, or who created a directory, with a link to the history.
 * @param {Listing} listing
 */
function lastEdit({ node, edit }) {
  if (!node.modified) return undefined;

  // The history leaves out the keys that a process keeps alive.
  const link = !node.leased && h("a", { href: viewUrl("history", node.key) }, "Show history");
  const event = node.dir ? "Created" : "Changed";
  if (!edit) return [h("span", `${event} at index ${node.modified}, time and author unknown`), link];

  const { time, author, author_kind: authorKind, note } = edit;
  const datetime = new Date(time).toISOString();
  return [
    h("span",
      `${event} `,
      h("time", { datetime, title: formatTime(time) }, formatAge(storeNow() - time)),
      author && [authorKind === "user" ? " by " : ` through ${authorKind} `, h("b", inlineText(author))],
      note && [": “", inlineText(note), "”"],
    ),
    link,
  ];
}

/**
 * Explains a name that the store has chosen for a key of etcd's v3 API.
 * @param {string} key
 */
function explainName(key) {
  if (nameOf(key) === V3_OWN_VALUE) {
    return [
      "In etcd's v3 API, a key can have both a value and keys below it. A directory cannot, so ",
      h("code", V3_OWN_VALUE), " stores the value of ", keyText(parentOf(key)), ".",
    ];
  }
  if (splitKey(key).some((name) => name.startsWith(V3_ESCAPE))) {
    return [
      "If a part of a v3 key cannot be a name, for example because it is empty, it is stored as ",
      h("code", V3_ESCAPE), " followed by its bytes in hex.",
    ];
  }
  if (isWithin(key, V3_RELATIVE_DIR)) {
    return [
      "The directory ", h("code", "~"), " contains the keys of etcd's v3 API that have no leading slash. ",
      "For example, ", h("code", "app/port"), " is stored as ", h("code", "/~/app/port"), ".",
    ];
  }
  return undefined;
}

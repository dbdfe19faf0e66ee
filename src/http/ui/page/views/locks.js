// Locks with their holders and waiters, and registrations.

import { CODE, asApiError, call, duration, h, mayRead, mayWrite, now, path, query } from "../lib/index.js";
import {
  announce, badge, button, countdown, empty, heading, icon, keyLink, keyText, loaded, notice, openDialog,
  preview, section, table,
} from "../parts/index.js";

/** @param {Route} route */
export const locksView = ({ key }) =>
  [heading("locks", key), loaded(query(`locks ${key}`, path("locks", key), { follows: key }), show)];

/** @param {{locks?: NamedLock[], registrations?: KeyNode[], stopped?: string}} data */
function show({ locks = [], registrations = [], stopped }) {
  if (locks.length + registrations.length === 0 && !stopped) {
    return empty("lock", "No locks and no registrations",
      ["They appear while a program or ", h("code", "spinney lock"), " holds them.",
        !mayRead("/", true) && " Your roles may hide some."]);
  }
  const rows = registrations.map((node) =>
    ({ key: node.key, cells: [keyLink(node.key), preview(node), countdown(node.expires)] }));
  return [
    stopped && notice("info", "This list is not complete.", "Choose a directory to see the rest."),
    locks.length > 0 && section("Holders and waiters", "In the order of their tokens.", locks.map(lockCard)),
    rows.length > 0 && section("Registrations", "Keys that live as long as their process renews them.",
      h("div.card.list", table(["Key.path", "Value.preview", "TTL.number"], rows))),
  ];
}

/** @param {NamedLock} lock */
function lockCard({ key, contenders }) {
  const columns = ["State.state", "Name.preview", "Token.number", "Mode.mode", "Age.number", "TTL.number"];
  const rows = contenders.map((contender) => ({
    key: contender.key,
    cells: [
      contender.holds ? badge("good", "holds") : badge("plain", "waits"),
      preview(contender),
      contender.token,
      contender.mode.replace(/^permit-of-/, "1 of "),
      contender.since !== undefined && duration(now() - contender.since),
      countdown(contender.expires),
      contender.holds && mayWrite(contender.key) && button("End…", () => confirmEnd(key, contender)),
    ],
  }));
  return h("div.card.list.lock", { key },
    h("header", icon("lock"), h("h3", keyText(key))), table([...columns, "Action.action"], rows));
}

/** @param {string} lock @param {Contender} holder */
function confirmEnd(lock, holder) {
  openDialog(() => ({
    title: ["End the lock ", keyText(lock), "?"],
    body: [
      h("p", "The holder with token ", h("b", holder.token), holder.value && [", ", preview(holder), ","],
        " loses the lock, and the next waiter gets it at once."),
      h("p.muted", "The holder is told, but it may still be in the middle of its work."),
    ],
    action: "End the lock",
    isDangerous: true,
    async submit() {
      // The key names this holder alone, so a later holder cannot be hit.
      await call(path("keys", holder.key), "DELETE").catch((error) => {
        if (asApiError(error).code !== CODE.missing) throw error;
      });
      announce(`Token ${holder.token} no longer holds the lock.`);
    },
  }));
}

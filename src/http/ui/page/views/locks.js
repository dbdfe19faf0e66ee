// The Locks view. It shows which processes hold or wait for each lock. It also lists registrations, which
// are keys that exist only while a process renews them, and the leases of etcd's v3 API.

import {
  ERROR_CODE, apiPath, asApiError, callApi, currentRoute, formatCount, formatDuration, h, mayRead, mayWrite,
  query, storeNow,
} from "../lib/index.js";
import {
  FormError, badge, button, countdown, emptyState, heading, icon, keyLink, keyText, notice, openDialog,
  reportSuccess, section, table, valuePreview, whenLoaded,
} from "../parts/index.js";
import { outageReason } from "./cluster/health.js";

const CONTENDER_COLUMNS = [
  { title: "State", className: "state" },
  { title: "Name", className: "preview" },
  { title: "Token", className: "number" },
  { title: "Mode", className: "mode" },
  { title: "Age", className: "number" },
  { title: "TTL", className: "number" },
  { title: "Action", className: "action" },
];

const REGISTRATION_COLUMNS = [
  { title: "Key", className: "path" },
  { title: "Value", className: "preview" },
  { title: "TTL", className: "number" },
];

const LEASE_COLUMNS = [
  { title: "Lease", className: "path" },
  { title: "Keys", className: "number" },
  { title: "Granted", className: "number" },
  { title: "TTL", className: "number" },
];

/** @param {Route} route */
export function locksView({ key }) {
  return [heading("locks", key), whenLoaded(locksQuery(key), locksAndRegistrations)];
}

/** @typedef {{locks?: NamedLock[], registrations?: KeyNode[], leases?: Lease[], stopped?: string}} Locks */

/**
 * @param {string} dir
 * @returns {QueryResult<Locks>}
 */
function locksQuery(dir) {
  // The stream of changes omits renewals, so without polling, the TTLs of live holders would run down to 0.
  const result = query(`locks ${dir}`, apiPath("locks", dir), { watchedKey: dir, isPolled: true });

  // The directory of a lock disappears with its last holder.
  return result.error?.code === ERROR_CODE.keyNotFound ? { data: {} } : result;
}

/** @param {Locks} response */
function locksAndRegistrations({ locks = [], registrations = [], leases = [], stopped }) {
  if (locks.length === 0 && registrations.length === 0 && leases.length === 0 && !stopped) {
    return emptyState("lock", "No locks or registrations", [
      "They appear here while a program, such as ", h("code", "spinney lock"), ", holds them.",
      !mayRead("/", true) && " You see only those that you have permission to read.",
    ]);
  }

  return [
    stopped && notice("info", "This list is incomplete.", "Choose a directory in the tree to see the rest."),
    locks.length > 0 && section("Holders and waiters",
      "Each request for a lock receives a higher token than the one before, and is listed in that order.",
      locks.map(lockCard),
    ),
    registrations.length > 0 && section("Registrations",
      "These keys exist only while a process keeps renewing them.",
      h("div.card.list", table(REGISTRATION_COLUMNS, registrations.map(registrationRow))),
    ),
    leases.length > 0 && section("Leases of the v3 API",
      "When a lease ends, its keys are deleted. Only the keys on this page are counted.",
      h("div.card.list", table(LEASE_COLUMNS, leases.map(leaseRow))),
    ),
  ];
}

/** @param {KeyNode} node */
function registrationRow(node) {
  const ttl = countdown(node.expires ?? node.lease_expires);
  return { key: node.key, cells: [keyLink(node.key), valueWithLease(node), ttl] };
}

/** @param {Lease} lease */
function leaseRow({ id, keys, ttl, expires }) {
  return { key: id, cells: [h("code", id), String(keys), formatDuration(ttl * 1000), countdown(expires)] };
}

/**
 * Renders a value, and its lease if it has one. The holder of a v3 lock is known only by its lease.
 * @param {KeyNode} node
 */
function valueWithLease(node) {
  if (!node.lease) return valuePreview(node);

  const lease = h("span.muted", { title: node.lease }, `lease ${node.lease}`);
  return [node.value !== "" && [valuePreview(node), " "], lease];
}

/** @param {NamedLock} lock */
function lockCard(lock) {
  const { key, contenders } = lock;
  return h("div.card.list.lock", { key },
    h("header", icon("lock"), h("h3", keyText(key))),
    table(CONTENDER_COLUMNS, contenders.map((contender) => contenderRow(lock, contender))),
  );
}

/**
 * @param {NamedLock} lock
 * @param {Contender} contender
 */
function contenderRow(lock, contender) {
  const mayRelease = contender.holds && mayWrite(contender.key);
  const holderLabel = contender.mode === "v3-election" ? "leading" : "holding";
  const cells = [
    contender.holds ? badge("good", holderLabel) : badge("plain", "waiting"),
    valueWithLease(contender),
    contender.token,
    // A semaphore with three permits has the mode `permit-of-3`, which is shown as "1 of 3".
    contender.mode.replace(/^permit-of-/, "1 of ").replace("v3-", "v3 "),
    contender.since !== undefined && formatDuration(storeNow() - contender.since),
    countdown(contender.expires),
    mayRelease && button("Release…", () => openReleaseDialog(lock, contender)),
  ];
  return { key: contender.key, cells };
}

/**
 * Asks for confirmation, then takes a lock away from its holder.
 * @param {NamedLock} lock
 * @param {Contender} holder
 */
function openReleaseDialog(lock, holder) {
  async function submit() {
    // Every holder has its own key. So if the lock has changed hands while the dialog was open, the key is
    // already gone, and the new holder is not affected. Only a v3 client uses the same key each time.
    const prevIndex = holder.lease && holder.modified;
    try {
      await callApi(apiPath("keys", holder.key, { prevIndex }), "DELETE");
    } catch (error) {
      if (asApiError(error).code === ERROR_CODE.compareFailed) {
        throw new FormError("The holder has written its key again. Cancel, and check the list first.");
      }
      if (asApiError(error).code !== ERROR_CODE.keyNotFound) throw error;
    }
    reportSuccess(`The process with token ${holder.token} no longer holds the lock.`);
  }

  const dir = currentRoute().key;
  openDialog(() => {
    // The view behind the dialog makes the same query.
    const { data } = locksQuery(dir);
    const current = data ? data.locks?.find(({ key }) => key === lock.key) : lock;
    const isHeld = current?.contenders.some(({ key, token }) => key === holder.key && token === holder.token);
    const outage = outageReason();

    const ended = notice("info", `The process with token ${holder.token} no longer holds the lock.`);
    return {
      title: ["Release the lock ", keyText(lock.key), " by force?"],
      body: [
        outage && notice("bad", "The lock cannot be released now.", outage),
        current && isHeld ? describeRelease(current, holder) : ended,
      ],
      submitLabel: "Release lock",
      isBlocked: !isHeld || outage !== undefined,
      isDangerous: true,
      submit,
    };
  });
}

/**
 * @param {NamedLock} lock
 * @param {Contender} holder
 */
function describeRelease(lock, holder) {
  return [
    h("p",
      "The holder with token ", h("b", holder.token),
      holder.value && [" (", valuePreview(holder), ")"],
      " loses the lock. ", describeSuccession(lock, holder)),
    h("p.muted", holder.lease
      ? "A client of the v3 API is not notified, so it keeps working as if it still held the lock."
      : [
        "A command under ", h("code", "spinney lock"), " is killed in the middle of its work. A program ",
        "that uses the library is notified, but may still be working when the next process starts.",
      ]),
  ];
}

/**
 * Says who has the lock once `holder` has lost it.
 * @param {NamedLock} lock
 * @param {Contender} holder
 */
function describeSuccession({ contenders }, holder) {
  const otherHolders = contenders.filter((other) => other.holds && other.key !== holder.key);
  if (holder.mode === "shared" && otherHolders.length > 0) {
    return `It stays with ${formatCount(otherHolders.length, "other holder")}, so nobody takes over.`;
  }

  const hasWaiter = contenders.some(({ holds }) => !holds);
  return hasWaiter ? "The next waiting process can acquire it immediately." : "No process is waiting for it.";
}

// Tracks the current user and the user's permissions.
//
// The server enforces the permissions. The page checks them only to hide actions that would be rejected.

import { ERROR_CODE, apiPath, asApiError, authenticate, callApi, forgetPassword } from "./api.js";
import { discardDrafts, discardUntouchedDrafts, drafts, pendingDrafts } from "./drafts.js";
import { forgetStates } from "./frame.js";
import { isWithin, unescapeReserved } from "./keys.js";
import { refreshAll } from "./query.js";
import { forgetVisits } from "./route.js";

/**
 * `me` is the current user, who may be a guest. It is `undefined` until the server's first response.
 * @type {{me?: User}}
 */
export const session = {};

/**
 * The unsaved edits of a user whose login has ended unexpectedly, as after a change of password. They are
 * hidden until that user logs in again. `owner` is missing if authentication was disabled until then.
 * @type {{owner?: string, drafts: Draft[]}}
 */
let setAside = { drafts: [] };

/** @type {(() => void)[]} */
const cleanups = [];

/**
 * Registers a function that removes what the next user must not see. It is needed only for state that is not
 * kept with `remember`.
 * @param {() => void} cleanup
 */
export function onUserLeft(cleanup) {
  cleanups.push(cleanup);
}

/** Whether closing the tab would lose an edit. */
export function hasUnsavedEdits() {
  return pendingDrafts().length > 0 || setAside.drafts.length > 0;
}

/** Reloads the user's permissions. If the password is no longer valid, the user becomes a guest. */
export async function refreshSession() {
  const previous = session.me;

  /** @type {User} */
  let me;
  try {
    me = await callApi(apiPath("whoami"));
  } catch (error) {
    if (asApiError(error).code !== ERROR_CODE.unauthorized) throw error;
    if (session.me === previous) forgetPassword();
    me = await callApi(apiPath("whoami"));
  }

  // If the user has logged in or out during the request, this response is already out of date.
  if (session.me === previous && JSON.stringify(me) !== JSON.stringify(previous)) setUser(me);
}

/**
 * @param {string} name
 * @param {string} password
 */
export async function logIn(name, password) {
  setUser(await authenticate(name, password));
}

/** Forgets the password, the unsaved edits and all loaded data. This works without the server. */
export function logOut() {
  forgetPassword();
  forgetUser();
  session.me = undefined;

  // If this fails, the stream of changes repeats it and reports the failure.
  refreshSession().catch(() => undefined);
}

/** @param {User} me */
function setUser(me) {
  const previous = session.me;
  const hasLeft = previous && me.auth && (previous.user ? previous.user !== me.user : !previous.auth);
  if (hasLeft) {
    setAside = { owner: previous.user, drafts: pendingDrafts() };
    forgetUser();
  }
  session.me = me;

  if (me.user || !me.auth) {
    const isOwner = !me.auth || setAside.owner === undefined || setAside.owner === me.user;
    for (const draft of setAside.drafts) {
      const mayReturn = isOwner && (setAside.owner !== undefined || mayRead(draft.key));
      if (mayReturn && !drafts.has(draft.key)) drafts.set(draft.key, draft);
    }
    setAside = { drafts: [] };
  }

  // An open editor would keep showing a value that the user may no longer read.
  discardUntouchedDrafts();
  refreshAll();
}

function forgetUser() {
  discardDrafts([...drafts.values()]);
  forgetStates();
  forgetVisits();
  for (const cleanup of cleanups) cleanup();
}

/** Whether the user may do everything, either as root or because authentication is disabled. */
export function isUnrestricted() {
  return session.me?.auth === false || Boolean(session.me?.root);
}

/**
 * Whether the user's patterns grant access to `key`. A pattern that ends with `*` matches by prefix. Any
 * other pattern matches exactly one key, so it never permits a recursive request.
 * @param {string[]} patterns
 * @param {string} key
 * @param {boolean} isRecursive
 */
function isPermitted(patterns, key, isRecursive) {
  if (isUnrestricted()) return true;

  const path = unescapeReserved(key);
  return patterns.some((pattern) => {
    // This pattern stands for the prefix `/` of the v3 API. It matches neither the root nor `/~`.
    if (pattern === "/* except /~") return !["", "~"].includes(key.split("/")[1] ?? "");
    if (pattern.endsWith("*")) return path.startsWith(pattern.slice(0, -1));
    return !isRecursive && pattern === path;
  });
}

/**
 * Whether the user may read `key`. With `isRecursive`, this includes all keys below it.
 * @param {string} key
 */
export function mayRead(key, isRecursive = false) {
  return isPermitted(session.me?.read ?? [], key, isRecursive);
}

/**
 * Whether the user may write `key`. With `isRecursive`, this includes all keys below it.
 * @param {string} key
 */
export function mayWrite(key, isRecursive = false) {
  return isPermitted(session.me?.write ?? [], key, isRecursive);
}

/**
 * Returns the key to send in a request for a whole directory. The permission `/app/*` matches `/app/` but
 * not `/app`, so this appends a slash if the server would otherwise reject the request.
 * @param {string} key
 */
export function subtreeKey(key) {
  const needsSlash = !mayRead(key, true) && mayRead(`${key}/`, true);
  return needsSlash ? `${key}/` : key;
}

/**
 * Whether the user may write at least one key in `dir`.
 * @param {string} dir
 */
export function mayCreateIn(dir) {
  if (mayWrite(dir, true) || mayWrite(`${dir}/`, true)) return true;

  const patterns = session.me?.write ?? [];
  return patterns.some((pattern) => isWithin(pattern, dir));
}

/** Whether there is at least one key that the user may read. */
export function mayReadAnyKey() {
  return mayRead("/") || Boolean(session.me?.read?.length);
}

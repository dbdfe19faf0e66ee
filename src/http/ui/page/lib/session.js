// Tracks the current user and the user's permissions.
//
// The server enforces the permissions. The page checks them only to hide actions that would be rejected.

import { ERROR_CODE, apiPath, asApiError, authenticate, callApi } from "./api.js";
import { isWithin } from "./keys.js";
import { refreshAll } from "./query.js";

/**
 * `me` is the current user, who may be a guest. It is `undefined` until the server's first response.
 * @type {{me?: User}}
 */
export const session = {};

/** Reloads the user's permissions. If the password is no longer valid, the user becomes a guest. */
export async function refreshSession() {
  const previous = session.me;

  let me;
  try {
    me = await callApi(apiPath("whoami"));
  } catch (error) {
    if (asApiError(error).code !== ERROR_CODE.unauthorized) throw error;
    me = await authenticate();
  }

  // If the user has logged in during the request, this response is already out of date.
  if (session.me !== previous) return;

  if (JSON.stringify(me) !== JSON.stringify(previous)) {
    session.me = me;
    refreshAll();
  }
}

/**
 * @param {string} name
 * @param {string} password
 */
export async function logIn(name, password) {
  session.me = await authenticate(name, password);
  refreshAll();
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

  return patterns.some((pattern) => {
    // This pattern stands for the prefix `/` of the v3 API. It matches neither the root nor `/~`.
    if (pattern === "/* except /~") return !["", "~"].includes(key.split("/")[1] ?? "");
    if (pattern.endsWith("*")) return key.startsWith(pattern.slice(0, -1));
    return !isRecursive && pattern === key;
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

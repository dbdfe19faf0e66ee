// The user and its permissions. The server enforces them; the page uses them to offer only what will work.

import { CODE, asApiError, authenticate, call, path } from "./api.js";
import { isWithin } from "./keys.js";
import { refreshAll } from "./query.js";

/** `me` is unknown until the server has answered. @type {{me?: User}} */
export const session = {};

/** Reads the permissions again. If the password is no longer valid, the user becomes the guest. */
export async function refreshSession() {
  const before = session.me;
  const me = await call(path("whoami")).catch((error) =>
    asApiError(error).code === CODE.denied ? authenticate() : Promise.reject(error));
  // A login meanwhile has the newer answer.
  if (session.me !== before || JSON.stringify(me) === JSON.stringify(before)) return;
  session.me = me;
  refreshAll();
}

/** @param {string} name @param {string} password */
export async function logIn(name, password) {
  session.me = await authenticate(name, password);
  refreshAll();
}

/** @param {string[]} patterns @param {string} key @param {boolean} isRecursive */
function covers(patterns, key, isRecursive) {
  if (session.me?.auth === false || session.me?.root) return true;
  return patterns.some((pattern) =>
    pattern.endsWith("*") ? key.startsWith(pattern.slice(0, -1)) : !isRecursive && pattern === key);
}

/** Whether the user may read `key`, and if `isRecursive` all below it. @param {string} key */
export const mayRead = (key, isRecursive = false) => covers(session.me?.read ?? [], key, isRecursive);

/** Whether the user may write `key`, and if `isRecursive` all below it. @param {string} key */
export const mayWrite = (key, isRecursive = false) => covers(session.me?.write ?? [], key, isRecursive);

/** Names a directory for a request about all in it: the pattern `/app/*` covers `/app/`, but not `/app`. */
export const whole = (/** @type {string} */ key) =>
  !mayRead(key, true) && mayRead(`${key}/`, true) ? `${key}/` : key;

/** Whether the user may write some key below `dir`. @param {string} dir */
export const mayCreateIn = (dir) =>
  mayWrite(dir, true) || mayWrite(`${dir}/`, true) || session.me?.write?.some((it) => isWithin(it, dir));

/** Whether the user may read any key. */
export const maySeeKeys = () => mayRead("/") || Boolean(session.me?.read?.length);

/** Whether the user may manage the cluster. */
export const mayManage = () => session.me?.auth === false || Boolean(session.me?.root);

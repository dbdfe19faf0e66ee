// Requests to the server that serves the page. `docs/reference/browsing-api.md` describes the routes.

import { toBase64 } from "./bytes.js";
import { encodeKey } from "./keys.js";

/** Maximum time for a response. It is longer than the server's own limit for a write. */
const TIMEOUT_MS = 30_000;

/** Error codes of the API. */
export const CODE = { missing: 100, changed: 101, denied: 110 };

/** The header `Authorization`. It is in this variable only, so it ends with the page. */
let authorization = "";

/** The store's clock minus that of the browser. */
let clockOffsetMs = 0;

/** Returns the time of the store, which TTLs and ages refer to. */
export const now = () => Date.now() + clockOffsetMs;

/** A request that failed. */
export class ApiError extends Error {
  /**
   * @param {number} status 0 if there was no response.
   * @param {{errorCode?: number, message?: string, cause?: string}} body
   */
  constructor(status, { errorCode, message, cause }) {
    const fallback = status === 501 ? "This proxy is read-only" : `The server answered with status ${status}`;
    super([message ?? fallback, cause].filter(Boolean).join(": "));
    this.code = errorCode;
    /** Whether the same request may succeed later. If it was a write, its outcome is unknown. */
    this.isTemporary = status === 0 || (status >= 500 && status !== 501);
  }
}

/** Returns a caught value as an error of the API. @param {unknown} error */
export const asApiError = (error) =>
  error instanceof ApiError ? error : new ApiError(0, { message: "The server does not answer" });

/** Makes `name` the user of further requests if the password is right; without a name, the guest. */
export async function authenticate(name = "", password = "") {
  const header = name && `Basic ${toBase64(new TextEncoder().encode(`${name}:${password}`))}`;
  const user = await (await send(path("whoami"), { signal: AbortSignal.timeout(TIMEOUT_MS) }, header)).json();
  authorization = header;
  return user;
}

/**
 * Returns the path of a route with a key. Parameters that are `undefined` are left out.
 * @param {string} route @param {Record<string, string | number | boolean | undefined>} parameters
 */
export function path(route, key = "", parameters = {}) {
  const given = Object.entries(parameters).filter(([, value]) => value !== undefined);
  const query = given.map(([name, value]) => `${name}=${encodeKey(String(value))}`).join("&");
  return `${route === "keys" ? "v2" : "spinney/v1"}/${route}${encodeKey(key)}${query && `?${query}`}`;
}

/** Sends a request, and returns its response if that is a success. @param {string} path */
export async function send(path, /** @type {RequestInit} */ options = {}, user = authorization) {
  const headers = new Headers(options.headers);
  if (user) headers.set("authorization", user);
  // The page is at `ui/`, beside the API, wherever a program has mounted both.
  const response = await fetch(`../${path}`, { ...options, headers, cache: "no-store" });
  if (!response.ok) throw new ApiError(response.status, await response.json().catch(() => ({})));
  return response;
}

/** Sends a request, and returns the JSON of its response. @param {string} path @param {object} [body] */
export async function call(path, method = "GET", body) {
  const options = { method, body: JSON.stringify(body), signal: AbortSignal.timeout(TIMEOUT_MS) };
  const result = await (await send(path, options)).json();
  // The offset ignores the jitter of the network, so that a countdown never steps back.
  if (Math.abs(result.now - now()) > 500) clockOffsetMs = result.now - Date.now();
  return result;
}

/**
 * Sends a request that changes keys. Returns the JSON of its response. If the keys belong to settings, it
 * also returns the path at which the server tells whether their replicas have applied the edit.
 * @param {string} target @param {string} method @param {object} [body]
 */
export async function write(target, method, body) {
  const headers = { "x-spinney-verdict": "ask" };
  const signal = AbortSignal.timeout(TIMEOUT_MS);
  const response = await send(target, { method, headers, body: JSON.stringify(body), signal });
  // Behind a proxy, the member can be of an earlier version, which sends no such header.
  const query = response.headers.get("x-spinney-verdict") ?? "none";
  const verdictPath = query === "none" ? undefined : `${path("verdict", "/")}?${query}`;
  return { result: await response.json(), verdictPath };
}

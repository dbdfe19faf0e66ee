// Sends requests to the server that serves the page. The routes are described in
// `src/http/ui/README.md` and `docs/reference/http-api.md`.

import { toBase64 } from "./bytes.js";
import { capitalize } from "./format.js";
import { encodeKey } from "./keys.js";

/** Maximum time to wait for a response. It is longer than the server's own timeout for a write. */
const TIMEOUT_MS = 30_000;

/** Smaller changes of the clock offset are ignored, so that network jitter does not make countdowns jump. */
const CLOCK_TOLERANCE_MS = 500;

/** The HTTP status with which a read-only proxy rejects a write. */
const STATUS_READ_ONLY = 501;

/** The error codes of etcd's v2 API that the page handles specially. */
export const ERROR_CODE = { keyNotFound: 100, compareFailed: 101, unauthorized: 110 };

/**
 * The `Authorization` header of the logged-in user, or an empty string for a guest. It contains the password,
 * so it is stored nowhere else, and a reload forgets it.
 */
let currentAuthorization = "";

/** How far the store's clock is ahead of the browser's clock. */
let clockOffsetMs = 0;

/** Returns the current time on the store's clock, to which all times in responses refer. */
export function storeNow() {
  return Date.now() + clockOffsetMs;
}

/**
 * Words an error for people. The `message` of a response is etcd's, such as "Invalid POST form" or "Raft
 * Internal Error", and mostly says less than its `cause`.
 * @param {number | undefined} code
 * @param {string} message
 */
function describeError(code, message, cause = "") {
  switch (code) {
    case 100:
      return `${cause} does not exist`;
    case 102:
      return `${cause} is a directory, so it cannot have a value`;
    case 104:
      return `${cause} has a value, so it cannot contain keys`;
    case 105:
      return `${cause} already exists`;
    case 110:
      return cause.replace(/^Insufficient credentials/, "You do not have permission to do this") || message;
    case 209:
    case 210:
    case 300:
    case 401:
      return capitalize(cause || message);
    default:
      return [message, cause].filter(Boolean).join(": ");
  }
}

/** The error of a request that the server rejected, or that got no response. */
export class ApiError extends Error {
  /**
   * @param {number} status The HTTP status, or 0 if there was no response.
   * @param {{errorCode?: number, message?: string, cause?: string}} body The JSON of the error response.
   */
  constructor(status, { errorCode, message, cause }) {
    const isReadOnly = status === STATUS_READ_ONLY;
    const fallback = isReadOnly ? "This proxy is read-only" : `The server returned HTTP status ${status}`;
    super(describeError(errorCode, message ?? fallback, cause));

    this.code = errorCode;
    /** Whether a retry may succeed. A write that fails in this way may still have been applied. */
    this.isTransient = status === 0 || (status >= 500 && !isReadOnly);
  }
}

/**
 * Converts a caught value to an `ApiError`. Any other exception is assumed to be a network failure.
 * @param {unknown} error
 */
export function asApiError(error) {
  if (error instanceof ApiError) return error;
  return new ApiError(0, { message: "The server is not responding" });
}

/**
 * Checks a password, and uses it for all later requests if it is correct.
 * @param {string} name
 * @param {string} password
 * @returns {Promise<User>}
 */
export async function authenticate(name, password) {
  const credentials = new TextEncoder().encode(`${name}:${password}`);
  const authorization = `Basic ${toBase64(credentials)}`;

  const signal = AbortSignal.timeout(TIMEOUT_MS);
  const response = await sendRequest(apiPath("whoami"), { signal }, authorization);
  const user = await response.json();

  currentAuthorization = authorization;
  return user;
}

/** Whether the user has logged in with a password, and not with the browser's certificate. */
export function hasPassword() {
  return currentAuthorization !== "";
}

/** Sends all later requests without a password. */
export function forgetPassword() {
  currentAuthorization = "";
}

/**
 * Builds the path of a request. For example, `apiPath("nodes", "/app", { limit: 1 })` returns
 * `spinney/v1/nodes/app?limit=1`. Parameters that are `undefined` are left out.
 * @param {string} route
 * @param {string} key
 * @param {Record<string, string | number | boolean | undefined>} parameters
 */
export function apiPath(route, key = "", parameters = {}) {
  const prefix = route === "keys" ? "v2" : "spinney/v1";
  const path = `${prefix}/${route}${encodeKey(key)}`;

  const queryString = Object.entries(parameters)
    .filter(([, value]) => value !== undefined)
    .map(([name, value]) => `${name}=${encodeKey(String(value))}`)
    .join("&");
  return queryString ? `${path}?${queryString}` : path;
}

/**
 * Sends a request and returns its response. Throws an `ApiError` if the status is not a success.
 * @param {string} path
 * @param {RequestInit} options
 */
export async function sendRequest(path, options = {}, authorization = currentAuthorization) {
  const headers = new Headers(options.headers);
  if (authorization) headers.set("authorization", authorization);

  // Behind a reverse proxy, the server does not know the page's origin. Other sites cannot send this header.
  headers.set("x-spinney-same-origin", "1");

  // The URL is relative to `ui/`, because an application may mount the page and the API below any prefix.
  const response = await fetch(`../${path}`, { ...options, headers, cache: "no-store" });
  if (!response.ok) {
    const body = await response.json().catch(() => ({}));
    throw new ApiError(response.status, body);
  }
  return response;
}

/**
 * Sends a request and returns the JSON of its response.
 * @param {string} path
 * @param {string} method
 * @param {object} [body]
 */
export async function callApi(path, method = "GET", body) {
  const signal = AbortSignal.timeout(TIMEOUT_MS);
  const response = await sendRequest(path, { method, body: JSON.stringify(body), signal });
  const result = await response.json();

  // Many responses contain the store's time, which keeps `storeNow` accurate.
  if (result.now !== undefined && Math.abs(result.now - storeNow()) > CLOCK_TOLERANCE_MS) {
    clockOffsetMs = result.now - Date.now();
  }
  return result;
}

/**
 * Sends a request that changes keys, and returns the JSON of its response as `result`. If the keys are typed
 * settings, a request to `verdictPath` tells whether the applications that use them have applied the edit.
 * @param {string} path
 * @param {string} method
 * @param {object} [body]
 */
export async function sendWrite(path, method, body) {
  const headers = { "x-spinney-verdict": "ask" };
  const signal = AbortSignal.timeout(TIMEOUT_MS);
  const response = await sendRequest(path, { method, headers, body: JSON.stringify(body), signal });

  const verdictQuery = response.headers.get("x-spinney-verdict") ?? "none";
  const verdictPath = verdictQuery === "none" ? undefined : `${apiPath("verdict", "/")}?${verdictQuery}`;
  return { result: await response.json(), verdictPath };
}

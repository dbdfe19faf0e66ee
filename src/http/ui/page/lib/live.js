// Keeps the page up to date by reading the server's stream of changes.
//
// Each line of the stream lists the keys that have changed, so that the queries which show them can reload.
// The stream also reveals whether the member is reachable, and whether the cluster has a leader.

import { ERROR_CODE, apiPath, asApiError, sendRequest } from "./api.js";
import { setState } from "./frame.js";
import { invalidateKeys } from "./query.js";
import { mayReadAnyKey, refreshSession, session } from "./session.js";

/** The server sends at least one line per second, so a stream that is silent for this long is broken. */
const SILENCE_MS_MAX = 6000;
const RECONNECT_DELAY_MS = 1000;

/**
 * The state of the connection to the server. `error` is set while connecting fails. `lastContact` is the time
 * on the browser's clock at which the data was last known to be current.
 *
 * `index` is the store's index in the last line received, after which the next stream resumes. It is missing
 * at the start, after an error and after a change of permissions, when the page may have missed changes.
 * @type {{hasLeader: boolean, error?: ApiError, lastContact?: number, index?: number}}
 */
export const connection = { hasLeader: true };

/** Follows the changes for as long as the page is open, and reconnects whenever the stream ends. */
export async function followChanges() {
  while (true) {
    // A browser allows only six connections per server, so a tab in the background does not occupy one.
    // It connects only until it knows who the user is.
    if (!document.hidden || !session.me) await connectOnce();
    await new Promise((resolve) => setTimeout(resolve, RECONNECT_DELAY_MS));
  }
}

/** Reloads the user's permissions, then reads one stream. A failure is recorded in `connection`. */
async function connectOnce() {
  // A stalled member accepts the request but never responds, so do not wait for the request's long timeout.
  const silence = setTimeout(recordFailure, SILENCE_MS_MAX);
  try {
    await refreshSession().finally(() => clearTimeout(silence));
    if (mayReadAnyKey()) {
      await readStream();
    } else {
      recordContact(true);
    }
  } catch (error) {
    recordFailure(error);
  }
}

/** @param {unknown} [error] */
function recordFailure(error) {
  // A refusal means that the permissions have just changed. The next attempt loads them.
  const failure = asApiError(error);
  if (failure.code !== ERROR_CODE.unauthorized) setState(connection, { error: failure });
  connection.index = undefined;
}

/** @param {boolean} hasLeader */
function recordContact(hasLeader) {
  if (hasLeader) connection.lastContact = Date.now();
  if (connection.error || connection.hasLeader !== hasLeader) {
    setState(connection, { hasLeader, error: undefined });
  }
}

/** Reads one stream until the server ends it, the tab is hidden, or the user or the permissions change. */
async function readStream() {
  const userAtStart = session.me;
  const controller = new AbortController();
  const startWatchdog = () => setTimeout(() => controller.abort(), SILENCE_MS_MAX);
  let watchdog = startWatchdog();

  const path = apiPath("changes", "", { after: connection.index });
  const response = await sendRequest(path, { signal: controller.signal });
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();

  let incompleteLine = "";
  while (reader && !document.hidden && session.me === userAtStart) {
    const { value: chunk, done } = await reader.read();
    if (done) break;

    clearTimeout(watchdog);
    watchdog = startWatchdog();

    const lines = (incompleteLine + chunk).split("\n");
    incompleteLine = lines.pop() ?? "";
    for (const line of lines) {
      if (line.trim() !== "") applyLine(JSON.parse(line));
    }
  }
  controller.abort();
}

/**
 * @param {{
 *   index: number, has_leader: boolean, keys: string[], edited?: string[], reset?: boolean,
 *   auth_changed?: boolean,
 * }} line
 */
function applyLine(line) {
  const mayHaveMissedChanges = line.reset || connection.index === undefined;
  const editedKeys = connection.index === undefined ? ["/"] : (line.edited ?? []);
  invalidateKeys(mayHaveMissedChanges ? ["/"] : line.keys, editedKeys);

  connection.index = line.auth_changed ? undefined : line.index;
  recordContact(line.has_leader);
}

// The stream of changes. It makes queries stale, and tells whether the member is reachable and has a leader.

import { asApiError, path, send } from "./api.js";
import { keysChanged } from "./query.js";
import { maySeeKeys, refreshSession, session } from "./session.js";

/** The server sends a line each second, so a stream that is silent for this long is broken. */
const SILENCE_MS_MAX = 6000;
const RETRY_MS = 1000;

/** @type {{hasLeader: boolean, error?: ApiError, index?: number}} Without `index`, changes were missed. */
export const live = { hasLeader: true };

/** Follows the changes for as long as the page is open. */
export async function followChanges() {
  for (; ; await new Promise((resolve) => setTimeout(resolve, RETRY_MS))) {
    // A hidden tab gives up its connection, because a browser has only six for each server.
    if (document.hidden && session.me) continue;
    try {
      await refreshSession();
      live.error = undefined;
      if (maySeeKeys()) await readStream();
    } catch (error) {
      Object.assign(live, { error: asApiError(error), index: undefined });
    }
  }
}

/** Reads one stream, until the server ends it, the tab is hidden, or the user changes. */
async function readStream() {
  const [me, stream] = [session.me, new AbortController()];
  let watchdog = setTimeout(() => stream.abort(), SILENCE_MS_MAX);
  const response = await send(path("changes", "", { after: live.index }), { signal: stream.signal });
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  for (let rest = ""; reader && !document.hidden && session.me === me; ) {
    const { value, done } = await reader.read();
    if (done) break;
    clearTimeout(watchdog);
    watchdog = setTimeout(() => stream.abort(), SILENCE_MS_MAX);
    const lines = (rest + value).split("\n");
    rest = lines.pop() ?? "";
    for (const line of lines.filter((text) => text.trim()).map((text) => JSON.parse(text))) {
      keysChanged(line.reset || live.index === undefined ? ["/"] : line.keys);
      Object.assign(live, { index: line.index, hasLeader: line.has_leader });
    }
  }
  stream.abort();
}

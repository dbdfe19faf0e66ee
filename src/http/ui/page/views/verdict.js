// Writes an edit, and reports whether the replicas have applied it. A replica is a process that reads typed
// settings from the store, and the reports of all replicas together are called the verdict.
//
// A replica outside the cluster (a mirror) sees an edit only after it has been stored, so a dry run cannot
// predict its report. The page therefore asks for the verdict after each write, and reverts a refused edit.

import {
  ERROR_CODE, apiPath, asApiError, callApi, formatCount, formatNumber, h, onUserLeft, refreshAll, sendWrite,
  setState, subtreeKey, viewUrl,
} from "../lib/index.js";
import { FormError, button, escapeInvisible, inlineText, keyText, notice } from "../parts/index.js";

/**
 * The problem with the last edit. Unlike a toast, it stays until the user dismisses it or writes again.
 * @type {{problem?: {tone: "warn" | "bad", title: string, lines: Child[], directory: string}}}
 */
const banner = {};
onUserLeft(() => setState(banner, { problem: undefined }));

/** The error for an edit that was stored, but that replicas refused. Its message says if it was reverted. */
export class EditRefusedError extends FormError {
  /**
   * @param {string} message
   * @param {WriteResult} [restored] If the edit was reverted: its changes, followed by the revert's changes.
   */
  constructor(message, restored) {
    super(message);
    this.restored = restored;
  }
}

/** Renders the problem with the last edit, if there was one. */
export function verdictBanner() {
  if (!banner.problem) return undefined;
  const { tone, title, lines, directory } = banner.problem;

  const historyLink = h("a", { href: viewUrl("history", directory) }, "View or undo it in the history.");
  const text = [lines.map((line) => [line, " "]), tone === "warn" && historyLink];
  return notice(tone, title, text, button("Dismiss", () => setState(banner, { problem: undefined })));
}

/**
 * Sends a write. If it changes typed settings, also waits for the replicas to apply them.
 *
 * Returns a sentence such as "Applied by 40 of 40 replicas.", or an empty string if there is nothing to
 * report. Throws an `EditRefusedError` if the replicas' guards refuse the edit.
 * @param {string} path
 * @param {string} method
 * @param {object} [body]
 */
export async function writeAndVerify(path, method, body) {
  const { result, verdictPath } = await sendWrite(path, method, body);
  setState(banner, { problem: undefined });
  if (!verdictPath) return "";

  const verdicts = await fetchVerdicts(verdictPath);
  const refused = verdicts.find((verdict) => verdict.take_back);
  if (refused) throw await revertRefusedEdit(refused, result.changes ?? []);

  const withWarnings = verdicts.filter((verdict) => warningsOf(verdict).length > 0);
  if (withWarnings.length > 0) {
    const title = "The edit was saved, but needs your attention.";
    const lines = withWarnings.flatMap(warningsOf);
    const directory = withWarnings.length === 1 ? withWarnings[0].directory : "/";
    setState(banner, { problem: { tone: "warn", title, lines, directory } });
  }

  let applied = 0;
  let total = 0;
  for (const verdict of verdicts) {
    applied += verdict.applied;
    total += replicaCount(verdict);
  }
  return total > 0 ? `Applied by ${formatNumber(applied)} of ${formatCount(total, "replica")}.` : "";
}

/**
 * Returns one verdict for each directory of settings that an edit has changed, or none if the request fails.
 * @param {string} verdictPath
 * @returns {Promise<Verdict[]>}
 */
async function fetchVerdicts(verdictPath) {
  try {
    const { verdicts } = await callApi(verdictPath);
    return verdicts;
  } catch (caught) {
    // The write itself has succeeded, so this must not look like a failure that the user should retry.
    const error = asApiError(caught);
    if (error.code !== ERROR_CODE.unauthorized) {
      const title = "The edit was saved, but it is unknown whether the replicas have applied it.";
      const lines = [[inlineText(error.message), "."]];
      setState(banner, { problem: { tone: "warn", title, lines, directory: "/" } });
    }
    return [];
  }
}

/**
 * Reverts an edit that replicas have refused, unless another edit has followed it. Returns the error that
 * tells the user what has happened.
 * @param {Verdict} verdict
 * @param {Change[]} refusedChanges
 */
async function revertRefusedEdit(verdict, refusedChanges) {
  const { directory, index, previous } = verdict;
  // The note omits the replicas' reason, because the reason can quote a value.
  const note = `Take back edit ${index}, which replicas refuse`;
  const path = apiPath("revert", subtreeKey(directory), { index: previous, unchanged_since: index, note });

  let outcome;
  let restored;
  try {
    const { result, verdictPath } = await sendWrite(path, "POST");
    if (result.changes.length > 0) {
      outcome = "It was reverted automatically.";
      restored = { index: result.index, changes: [...refusedChanges, ...result.changes] };
    } else {
      outcome = "It was not reverted, because a revert skips keys whose TTL was renewed.";
    }

    // Wait until the replicas have applied the revert. Otherwise, they would still be refusing this edit when
    // the user saves the next one, which then could not be reverted automatically.
    if (verdictPath) await callApi(verdictPath).catch(() => undefined);
  } catch (error) {
    outcome = describeFailedRevert(asApiError(error));
  }

  // The banner repeats the dialog's message, because the user may have closed the dialog while waiting.
  const title = `${formatShare(verdict.refusing, verdict)} refused the edit. ${outcome}`;
  const lines = verdict.refusals.map(({ key, reason }) => escapeInvisible(`${key}: ${reason}.`));
  setState(banner, { problem: { tone: "bad", title, lines, directory } });
  refreshAll();

  return new EditRefusedError([title, ...lines].join(" "), restored);
}

/** @param {ApiError} error */
function describeFailedRevert(error) {
  if (error.isTransient) return "It may or may not have been reverted. Check the history.";
  if (error.code === ERROR_CODE.compareFailed) {
    return "It was not reverted, because the settings have been edited again since.";
  }
  return `It was not reverted: ${escapeInvisible(error.message)}.`;
}

/**
 * Returns a message for each reason why a saved edit may not have the intended effect.
 * @param {Verdict} verdict
 */
function warningsOf(verdict) {
  /** @type {Child[]} */
  const lines = [];

  if (replicaCount(verdict) === 0) {
    lines.push(["No running program uses ", keyText(verdict.directory), ", so none has checked the edit."]);
  } else if (verdict.is_superseded) {
    lines.push("Another edit followed immediately, so the replicas may have seen only the newer values.");
  }

  if (verdict.refusing > 0) {
    lines.push(`It is not active on ${formatShare(verdict.refusing, verdict)}.`);
  }
  for (const { key, reason, is_older: isOlder } of verdict.refusals) {
    // If a check of the whole settings fails, it names only the directory, so either edit may be the cause.
    const cause = key === verdict.directory
      ? " The values from before this edit were not active either."
      : " An earlier edit has caused this, so correct that first.";
    lines.push([keyText(key), ": ", inlineText(reason), ".", isOlder && cause]);
  }
  if (verdict.silent > 0) {
    lines.push(`${formatShare(verdict.silent, verdict)} did not answer.`);
  }

  for (const [key, nearest] of Object.entries(verdict.unknown)) {
    const hint = nearest !== null && [" Did you mean ", keyText(nearest), "?"];
    lines.push(["No replica reads ", keyText(key), ".", hint]);
  }
  for (const [key, count] of Object.entries(verdict.overridden)) {
    lines.push(["A flag or a variable overrides ", keyText(key), ` on ${formatShare(count, verdict)}.`]);
  }
  for (const key of verdict.from_file) {
    const advice = "To remove an item from a list, write the whole list.";
    lines.push([keyText(key), " now comes from a replica's configuration file. ", advice]);
  }
  return lines;
}

/** @param {Verdict} verdict */
function replicaCount({ applied, refusing, silent }) {
  return applied + refusing + silent;
}

/**
 * Formats a number of replicas together with their total, as in `3 of 40 replicas`.
 * @param {number} count
 * @param {Verdict} verdict
 */
function formatShare(count, verdict) {
  return `${formatNumber(count)} of ${formatCount(replicaCount(verdict), "replica")}`;
}

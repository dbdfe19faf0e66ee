// Writes an edit, and reports whether the replicas have applied it. A replica is a process that reads typed
// settings from the store, and the reports of all replicas together are called the verdict.
//
// A replica outside the cluster (a mirror) sees an edit only after it has been stored, so a dry run cannot
// predict its report. The page therefore asks for the verdict after each write, and reverts a refused edit.

import {
  ERROR_CODE, apiPath, asApiError, callApi, formatCount, formatNumber, h, onUserLeft, query, refreshAll,
  sendWrite, setState, viewUrl,
} from "../lib/index.js";
import { FormError, button, escapeInvisible, inlineText, keyText, notice } from "../parts/index.js";
import { replicaNames } from "./settings.js";

const GUARDED_TTL = "was given a TTL, although no guard can refuse its expiry.";

/** @typedef {{tone: "warn" | "bad", title: string, lines: Child[], directory: string}} EditProblem */

/**
 * The problem with the last edit. It stays until it is over, or until the user dismisses it or writes again.
 * If `followed` is set, its verdicts are polled, and `describe` says what is left of the problem.
 * @type {{
 *   problem?: EditProblem,
 *   followed?: {verdictPath: string, describe: (verdicts: Verdict[]) => EditProblem | undefined},
 * }}
 */
const banner = {};
const dismiss = () => setState(banner, { problem: undefined, followed: undefined });
onUserLeft(dismiss);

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
  if (banner.problem && banner.followed) {
    const { verdictPath, describe } = banner.followed;
    const { data } = query(verdictPath, `${verdictPath}&wait=false`, { isPolled: true });
    if (data) banner.problem = describe(data.verdicts);
  }
  if (!banner.problem) return undefined;
  const { tone, title, lines, directory } = banner.problem;

  const historyLink = h("a", { href: viewUrl("history", directory) }, "View or undo it in the history.");
  const text = [lines.map((line) => [line, " "]), tone === "warn" && historyLink];
  return notice(tone, title, text, button("Dismiss", dismiss));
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
  dismiss();
  if (!verdictPath) return "";

  let verdicts;
  try {
    /** @type {{verdicts: Verdict[]}} */
    const response = await callApi(verdictPath);
    verdicts = response.verdicts;
  } catch (error) {
    reportMissingVerdict(result.index, verdictPath, asApiError(error));
    return "";
  }

  const refused = verdicts.find((verdict) => verdict.take_back);
  if (refused) throw await undoRefusedEdit(refused, result, verdictPath);

  const wasSuperseded = verdicts.some((verdict) => verdict.is_superseded && replicaCount(verdict) > 0);
  /** @param {Verdict[]} current */
  const describe = (current) => describeSavedEdit(result.index, current, wasSuperseded);
  setState(banner, { problem: describe(verdicts), followed: { verdictPath, describe } });

  let applied = 0;
  let total = 0;
  for (const verdict of verdicts) {
    applied += verdict.applied;
    total += replicaCount(verdict);
  }
  return total > 0 ? `Applied by ${formatNumber(applied)} of ${formatCount(total, "replica")}.` : "";
}

/**
 * The write itself has succeeded, so this must not look like a failure that the user should retry.
 * @param {number} index
 * @param {string} verdictPath
 * @param {ApiError} error
 */
function reportMissingVerdict(index, verdictPath, error) {
  if (error.code === ERROR_CODE.unauthorized) return;

  const title = `Edit ${index} was saved, but it is unknown whether the replicas have applied it.`;
  setState(banner, {
    problem: { tone: "warn", title, lines: [[inlineText(error.message), "."]], directory: "/" },
    followed: { verdictPath, describe: (verdicts) => describeSavedEdit(index, verdicts, false) },
  });
}

/**
 * Returns what the user should know about an edit that stays in the store, if anything.
 * @param {number} index
 * @param {Verdict[]} verdicts
 * @param {boolean} wasSuperseded Whether another edit had followed before the first verdict.
 * @returns {EditProblem | undefined}
 */
function describeSavedEdit(index, verdicts, wasSuperseded) {
  const withWarnings = verdicts.filter((verdict) => warningsOf(verdict).length > 0);
  const lines = withWarnings.flatMap(warningsOf);
  if (wasSuperseded) {
    lines.push("Another edit followed immediately, so the replicas may have seen only the newer values.");
  }
  if (lines.length === 0) return undefined;

  const directory = withWarnings.length === 1 ? withWarnings[0].directory : "/";
  return { tone: "warn", title: `Edit ${index} was saved, but needs your attention.`, lines, directory };
}

/**
 * Undoes an edit that replicas have refused, with its changes outside the settings, unless one of its keys
 * has changed again. Returns the error that tells the user what has happened.
 * @param {Verdict} verdict
 * @param {WriteResult} refused
 * @param {string} refusedVerdictPath
 */
async function undoRefusedEdit(verdict, { index, changes }, refusedVerdictPath) {
  // The note omits the replicas' reason, because the reason can quote a value.
  const path = apiPath("undo", "", { index, note: `Take back edit ${index}, which replicas refuse` });

  let outcome;
  let restored;
  try {
    const { result, verdictPath } = await sendWrite(path, "POST");
    if (result.changes.length > 0) {
      outcome = "It was reverted automatically.";
      restored = { index: result.index, changes: [...changes, ...result.changes] };
    } else {
      outcome = "It was not reverted, because an undo skips keys whose TTL was renewed.";
    }

    // Wait until the replicas have applied the undo. Otherwise, they would still be refusing this edit when
    // the user saves the next one, which then could not be reverted automatically.
    if (verdictPath) await callApi(verdictPath).catch(() => undefined);
  } catch (error) {
    outcome = describeFailedUndo(asApiError(error));
  }

  // The banner repeats the dialog's message, because the user may have closed the dialog while waiting.
  const refusers = verdict.refusing > 0 ? formatShare(verdict.refusing, verdict) : "A guard";
  const title = `${refusers} refused edit ${index}. ${outcome}`;
  const reasons = verdict.refusals.map(({ key, reason }) => escapeInvisible(`${key}: ${reason}.`));
  if (verdict.expiring) reasons.push(escapeInvisible(`${verdict.expiring} ${GUARDED_TTL}`));

  const rows = refusingRows(verdict);
  const lines = [...reasons, rows.length > 0 && ["Refused by ", replicaNames(rows), "."]];
  /** @type {EditProblem} */
  const problem = { tone: "bad", title, lines, directory: verdict.directory };

  /** @param {Verdict[]} verdicts */
  const describe = (verdicts) => (verdicts.some(({ refusing }) => refusing > 0) ? problem : undefined);
  const isStillRefused = !restored && verdict.refusing > 0;
  const followed = isStillRefused ? { verdictPath: refusedVerdictPath, describe } : undefined;
  setState(banner, { problem, followed });
  refreshAll();

  return new EditRefusedError([title, ...reasons].join(" "), restored);
}

/** @param {ApiError} error */
function describeFailedUndo(error) {
  if (error.isTransient) return "It may or may not have been reverted. Check the history.";
  if (error.code === ERROR_CODE.compareFailed) {
    return "It was not reverted, because one of its keys has been edited again since.";
  }
  return `It was not reverted. ${escapeInvisible(error.message)}.`;
}

/**
 * Returns the replicas that have read an edit and refuse it.
 * @param {Verdict} verdict
 */
function refusingRows({ index, lagging }) {
  return lagging.filter(({ problem }) => problem && problem.index >= index);
}

/**
 * Says who refuses an edit and why, and why the edit is still in the store.
 * @param {Verdict} verdict
 * @returns {Child[]}
 */
function refusalLines(verdict) {
  const rows = refusingRows(verdict);
  const reasons = verdict.refusals.map(({ key, reason, is_older: isOlder }) => {
    const refused = rows.find(({ problem }) => problem?.key === key && problem.reason === reason)?.refused;
    const cause = isOlder && describeOlderCause(verdict, key, refused);
    return [keyText(key), ": ", inlineText(reason), ".", cause];
  });
  return [
    [`It is not active on ${formatShare(verdict.refusing, verdict)}`, listOf(rows), "."],
    ...reasons,
    `It was not taken back, because ${verdict.stays_because ?? "the replicas refused it too late"}.`,
  ];
}

/**
 * @param {Verdict} verdict
 * @param {string} key
 * @param {ReplicaStatus["refused"]} [refused]
 */
function describeOlderCause({ directory, index }, key, refused) {
  // If a check of the whole settings fails, it names only the directory, so either edit may be the cause.
  if (key === directory) return refused && ` This began with edit ${refused.edit}.`;

  const edit = refused && refused.edit !== index ? `Edit ${refused.edit}` : "An earlier edit";
  return ` ${edit} has caused this, so correct that first.`;
}

/** @param {ReplicaStatus[]} rows */
function listOf(rows) {
  return rows.length > 0 && [": ", replicaNames(rows)];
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
  }
  if (verdict.refusing > 0) lines.push(...refusalLines(verdict));
  if (verdict.silent > 0) {
    const refusing = refusingRows(verdict);
    const silent = verdict.lagging.filter((row) => !refusing.includes(row));
    lines.push([`${formatShare(verdict.silent, verdict)} did not answer`, listOf(silent), "."]);
  }
  if (verdict.expiring) lines.push([keyText(verdict.expiring), ` ${GUARDED_TTL}`]);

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

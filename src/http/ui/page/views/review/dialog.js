// The dialog that precedes each write: saving drafts, undoing, reverting, copying, renaming, setting a TTL.
//
// It shows the server's dry run, and guesses nothing. That review comes with a token, which the dialog sends
// back when the user confirms. If the write would now do anything else, the server refuses it, and the dialog
// shows a new review. While the dialog is open, it repeats the dry run, so that it stays true.

import {
  ERROR_CODE, apiPath, asApiError, callApi, connection, h, onUserLeft, setState,
} from "../../lib/index.js";
import {
  button, field, focusDialog, inlineText, inputValue, notice, openDialog, pager, reportSuccess,
} from "../../parts/index.js";
import { outageReason } from "../cluster/health.js";
import { EditRefusedError, writeAndVerify } from "../verdict.js";
import { describeChange } from "./change.js";
import { dangersOf, totalsLine } from "./summary.js";

/**
 * The write that a dialog reviews.
 * @typedef {object} ReviewSubject
 * @property {object} [intent] What to ask the server for. It is missing if the user's input is invalid.
 * @property {Child} title
 * @property {string} submitLabel
 * @property {Child} successMessage
 * @property {string} [defaultNote]
 * @property {{text: string}} [note] Keeps what the user types as the note, for the next review.
 * @property {Child[]} [warnings] Notices about risks that only the page knows of.
 * @property {(key: string) => Child} [actionsFor] Renders the buttons in the card of a change.
 * @property {(review?: Review) => Child} [whenBlocked] Renders conflicts, or whatever else helps the user
 *   while the write cannot be made.
 * @property {() => void} [onWritten]
 * @property {() => void} [onUnconfirmed] Called if the outcome of the write is unknown.
 * @property {(review: Review) => boolean} [mayConflictWithItself] Whether such a write can explain what the
 *   review has found. By default, that is assumed as long as the intent is the same.
 * @property {(restored: WriteResult) => void} [onTakenBack] Called if replicas have refused the write, and
 *   it was reverted automatically.
 */

/**
 * @typedef {object} ReviewState
 * @property {ReviewSubject} subject
 * @property {Review} [review] This and `error` are both missing until the server has responded.
 * @property {ApiError} [error]
 * @property {number} offset The position of the first change that is shown.
 * @property {number} nextCheckAt The earliest time to repeat the dry run. It is infinite during a request.
 * @property {number} [checkedIndex] The store's index when the last dry run began.
 * @property {boolean} [isOutdated] Whether the write would now do something else than `review` shows.
 * @property {boolean} [isRenewed] Whether the review has replaced one that the user had already seen.
 * @property {boolean} [hasFailed] Whether the write was refused, or its response was lost.
 */

const REVIEW_PATH = apiPath("review");
const CHANGES_PER_PAGE = 20;

/** The pause after a dry run is this many times as long as it took, within the two limits below. */
const PAUSE_FACTOR = 5;
const PAUSE_MS_MIN = 900;
const PAUSE_MS_MAX = 10_000;

/** A character takes at most four bytes, so a note of this length fits the server's limit of 1,024 bytes. */
const NOTE_CHARACTERS_MAX = 256;

/**
 * The intent of the last write as JSON, if its outcome is unknown. Changes that seem to come from another
 * client may then be the user's own. This outlives the dialog, because the user may close it before trying
 * again.
 * @type {string | undefined}
 */
let unconfirmedIntent;
onUserLeft(() => (unconfirmedIntent = undefined));

/**
 * Opens the dialog.
 * @param {(recheck: () => void) => ReviewSubject} prepare Describes the write. It is called again by
 *   `recheck`, which starts a new review after the user has changed something.
 */
export function openReviewDialog(prepare) {
  /** @type {ReviewState} */
  const state = { subject: prepare(recheck), offset: 0, nextCheckAt: Infinity };
  let requestCount = 0;

  function recheck() {
    // The button that has called this disappears, and would take the keyboard focus with it.
    focusDialog();
    setState(state, { subject: prepare(recheck), isRenewed: false, hasFailed: false });
    return startOver();
  }

  function startOver() {
    setState(state, { review: undefined, error: undefined, isOutdated: false });
    return loadPage(0);
  }

  /**
   * Makes a dry run. Returns `undefined` if another request has begun since, because a late response must not
   * approve a newer subject.
   * @param {number} offset
   */
  async function check(offset) {
    requestCount += 1;
    const request = requestCount;
    const start = performance.now();
    state.nextCheckAt = Infinity;
    state.checkedIndex = connection.index;

    const result = await dryRun(state.subject, offset);
    if (request !== requestCount) return undefined;

    const end = performance.now();
    state.nextCheckAt = end + Math.min(PAUSE_MS_MAX, Math.max(PAUSE_MS_MIN, PAUSE_FACTOR * (end - start)));
    return result;
  }

  /** @param {number} offset */
  async function loadPage(offset) {
    const result = await check(offset);
    if (!result) return;

    // The pages that the user has already read belong to the old token.
    const { review, error } = result;
    if (review && state.review && review.token !== state.review.token) {
      state.isRenewed = true;
      await startOver();
    } else {
      setState(state, { review, error, offset });
    }
  }

  /** Repeats the dry run in the background. */
  async function follow() {
    const offset = state.review?.total ? state.offset : 0;
    const result = await check(offset);
    if (!result) return;

    // Other changes never take the place of those that the user has read, and may be about to confirm.
    const { review, error } = result;
    const shown = state.review?.total ? state.review : undefined;
    if (shown && error?.isTransient) {
      setState(state, { error });
    } else if (shown && review?.total && review.token !== shown.token) {
      setState(state, { error, isOutdated: true });
    } else {
      setState(state, { review, error, offset, isOutdated: false });
    }
  }

  /** @param {Child} detail */
  function finish(detail) {
    unconfirmedIntent = undefined;
    state.subject.onWritten?.();
    reportSuccess(state.subject.successMessage, detail && [" ", detail]);
    return true;
  }

  /** @param {Record<string, string>} fields */
  async function submit({ note }) {
    if (isAlreadySaved(state)) return finish("");
    if (!state.isOutdated) {
      const detail = await write(note);
      if (detail !== undefined) return finish(detail);
    }

    // The review is outdated. The cause may be this very write, if the response to an earlier attempt was
    // lost.
    state.isRenewed = true;
    await startOver();
    return isAlreadySaved(state) ? finish("The changes had already been written.") : false;
  }

  /**
   * Makes the reviewed write, and returns what the replicas say, or `undefined` if the review is outdated.
   * @param {string} note
   */
  async function write(note) {
    const { subject, review } = state;
    const body = { intent: subject.intent, confirm: review?.token, note: note || subject.defaultNote };

    // A dry run would take this write for a conflict.
    requestCount += 1;
    state.nextCheckAt = Infinity;
    try {
      return await writeAndVerify(REVIEW_PATH, "POST", body);
    } catch (error) {
      state.nextCheckAt = performance.now() + PAUSE_MS_MIN;
      if (error instanceof EditRefusedError) {
        if (error.restored) subject.onTakenBack?.(error.restored);
        await recheck();
      } else if (asApiError(error).code === ERROR_CODE.compareFailed) {
        return undefined;
      } else if (asApiError(error).isTransient) {
        unconfirmedIntent = JSON.stringify(subject.intent);
        subject.onUnconfirmed?.();
      }
      state.hasFailed = true;
      throw error;
    }
  }

  openDialog(() => {
    // The dialog is redrawn every second, so the dry runs need no timer of their own.
    const outage = outageReason() ?? (state.error?.isTransient ? `${state.error.message}.` : undefined);
    if (!outageReason() && isCheckDue(state)) follow();

    const { subject, review, isOutdated } = state;
    const isSaved = isAlreadySaved(state);
    const plan = review?.token && !isSaved && !isOutdated ? review : undefined;
    const dangers = plan ? [...dangersOf(plan, subject.intent), ...(subject.warnings ?? [])] : [];
    const submitLabel = isOutdated ? "Review again" : subject.submitLabel;
    return {
      title: subject.title,
      body: plan ? planBody(state, plan, dangers, outage, loadPage) : blockedBody(state, outage, recheck),
      footer: !isSaved && noteField(subject, review, dangers.length > 0),
      submitLabel: isSaved ? "Done" : submitLabel,
      isBlocked: !isSaved && (!review?.total || outage !== undefined),
      isDangerous: dangers.length > 0,
      hidesError: isSaved,
      isWide: true,
      submit,
    };
  });
  startOver();
}

/**
 * Whether a new dry run may have another result than the last one.
 * @param {ReviewState} state
 */
function isCheckDue({ review, error, nextCheckAt, checkedIndex }) {
  const hasTtl = (/** @type {KeyChange} */ { before, after, expires_with: expiringDir }) =>
    Boolean(before?.expires ?? after?.expires ?? expiringDir);
  const countsDown = Boolean(review?.expires_with?.length) || review?.changes?.some(hasTtl);
  const mayDiffer = connection.index !== checkedIndex || error?.isTransient || countsDown;
  return mayDiffer && performance.now() > nextCheckAt;
}

/**
 * Renders the input for the note that the history shows with an edit.
 * @param {ReviewSubject} subject
 * @param {Review | undefined} review
 * @param {boolean} requiresButton Keeps Enter from confirming the write, because users press it by habit.
 */
function noteField({ note }, review, requiresButton) {
  /** @param {KeyboardEvent} event */
  function onkeydown(event) {
    if (requiresButton && event.key === "Enter") event.preventDefault();
  }

  return field("Note", {
    name: "note",
    maxlength: NOTE_CHARACTERS_MAX,
    placeholder: review?.recorded === false ? "Will not be kept" : "Optional reason, shown in the history",
    value: note?.text ?? "",
    oninput: (event) => note && setState(note, { text: inputValue(event) }),
    autofocus: true,
    onkeydown,
  });
}

/**
 * @param {ReviewSubject} subject
 * @param {number} offset
 * @returns {Promise<{review?: Review, error?: ApiError}>}
 */
async function dryRun({ intent }, offset) {
  if (!intent) return {};

  try {
    const body = { intent, offset, limit: CHANGES_PER_PAGE, reveal: true };
    return { review: await callApi(REVIEW_PATH, "POST", body) };
  } catch (error) {
    return { error: asApiError(error) };
  }
}

/**
 * Whether the store contains the result of a write whose response was lost.
 * @param {ReviewState} state
 */
function isAlreadySaved({ subject, review }) {
  return isUnconfirmed(subject) && Boolean(review?.done || review?.total === 0);
}

/** @param {ReviewSubject} subject */
function isUnconfirmed({ intent }) {
  return intent !== undefined && JSON.stringify(intent) === unconfirmedIntent;
}

/**
 * Renders a write that can be made.
 * @param {ReviewState} state
 * @param {Review} review
 * @param {Child[]} dangers
 * @param {string | undefined} outage Why nothing can be written now.
 * @param {(offset: number) => void} loadPage
 */
function planBody({ subject, offset, isRenewed, hasFailed }, review, dangers, outage, loadPage) {
  const { total = 0, changes = [] } = review;
  if (total === 0) return h("p", "There is nothing to change.");

  const isHarmless = dangers.length === 0 && !isRenewed && !hasFailed && !outage;
  return [
    outage && outageNotice(outage),
    isRenewed && notice("warn", "The keys have changed since the last review.", "Check this new one."),
    isRenewed && unconfirmedNotice(subject, review),
    dangers,
    isHarmless && notice("good", "Ready to save.",
      "The server has checked these changes. They will be written together, or not at all."),
    !review.recorded && notice("info", "The history will not record this write or its note.",
      "It leaves out the keys that processes keep alive, so you cannot undo this write."),
    h("div.row", totalsLine(review), pager(offset, CHANGES_PER_PAGE, total, loadPage, "changes")),
    changes.map((change, i) => {
      const id = `review ${offset + i} ${change.key}`;
      return describeChange(id, change, review.now, subject.actionsFor?.(change.key));
    }),
  ];
}

/**
 * Tells the user why the write cannot be made yet.
 * @param {ReviewState} state
 * @param {string | undefined} outage
 * @param {() => void} recheck
 */
function blockedBody(state, outage, recheck) {
  const { subject, review, error, isOutdated } = state;
  if (isAlreadySaved(state)) {
    return notice("good", "These changes are already saved.", "Only the server's response was lost.");
  }
  if (outage) return [outageNotice(outage), subject.whenBlocked?.()];
  if (error) {
    const retry = button("Check again", recheck);
    const refusal = notice("bad", "The server refused the edits.", inlineText(error.message), retry);
    return [refusal, subject.whenBlocked?.()];
  }
  if (isOutdated) {
    return notice("warn", "The keys have changed since this review.",
      "The write would now do something else.");
  }
  if (review || !subject.intent) {
    return [review && unconfirmedNotice(subject, review), subject.whenBlocked?.(review)];
  }
  return notice("info", "Checking the edits…");
}

/** @param {string} outage */
function outageNotice(outage) {
  return notice("bad", "The edits cannot be checked now.", [inlineText(outage), " The page keeps trying."]);
}

/**
 * @param {ReviewSubject} subject
 * @param {Review} review
 */
function unconfirmedNotice(subject, review) {
  const mayBeOwn = subject.mayConflictWithItself?.(review) ?? isUnconfirmed(subject);
  return mayBeOwn && notice("warn", "Your last attempt may have been written.",
    "The server has not confirmed it, so some of the newer changes may be your own. Check the history.");
}

// The dialog that precedes each write: saving drafts, undoing, reverting, copying, renaming, setting a TTL.
//
// It shows the server's dry run, and guesses nothing. That review comes with a token, which the dialog sends
// back when the user confirms. If the write would now do anything else, the server refuses it, and the dialog
// shows a new review.

import {
  ERROR_CODE, apiPath, asApiError, callApi, connection, h, onUserLeft, setState,
} from "../../lib/index.js";
import {
  button, field, inlineText, inputValue, notice, openDialog, pager, reportSuccess,
} from "../../parts/index.js";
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
 * @property {(restored: WriteResult) => void} [onTakenBack] Called if replicas have refused the write, and
 *   it was reverted automatically.
 */

/**
 * @typedef {object} ReviewState
 * @property {ReviewSubject} subject
 * @property {Review} [review] This and `error` are both missing until the server has responded.
 * @property {ApiError} [error]
 * @property {number} offset The position of the first change that is shown.
 * @property {number} checkedAt
 * @property {boolean} [isRenewed] Whether the review has replaced one that the user had already seen.
 * @property {boolean} [hasFailed] Whether the write was refused, or its response was lost.
 */

const REVIEW_PATH = apiPath("review");
const CHANGES_PER_PAGE = 20;

/** Interval between dry runs while they fail with a transient error. */
const RETRY_MS = 5000;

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
  const state = { subject: prepare(recheck), offset: 0, checkedAt: 0 };
  let requestCount = 0;

  function recheck() {
    setState(state, { subject: prepare(recheck), isRenewed: false, hasFailed: false });
    return startOver();
  }

  function startOver() {
    setState(state, { review: undefined, error: undefined, checkedAt: performance.now() });
    return loadPage(0);
  }

  /** @param {number} offset */
  async function loadPage(offset) {
    requestCount += 1;
    const request = requestCount;
    const { review, error } = await dryRun(state.subject, offset);

    // A late response must not approve a newer subject.
    if (request !== requestCount) return;

    // The pages that the user has already read belong to the old token.
    if (review && state.review && review.token !== state.review.token) {
      state.isRenewed = true;
      await startOver();
    } else {
      setState(state, { review, error, offset });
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
    const { subject, review } = state;
    if (isAlreadySaved(state)) return finish("");

    const body = { intent: subject.intent, confirm: review?.token, note: note || subject.defaultNote };
    try {
      return finish(await writeAndVerify(REVIEW_PATH, "POST", body));
    } catch (error) {
      if (error instanceof EditRefusedError) {
        if (error.restored) subject.onTakenBack?.(error.restored);
        await recheck();
        state.hasFailed = true;
        throw error;
      }
      if (asApiError(error).isTransient) unconfirmedIntent = JSON.stringify(subject.intent);
      if (asApiError(error).code !== ERROR_CODE.compareFailed) {
        state.hasFailed = true;
        throw error;
      }
    }

    // The review is outdated. The cause may be this very write, if the response to an earlier attempt was
    // lost.
    state.isRenewed = true;
    await startOver();
    const isDone = isUnconfirmed(subject) && (state.review?.done || state.review?.total === 0);
    return isDone ? finish("The changes had already been written.") : false;
  }

  openDialog(() => {
    const { subject, review, error } = state;

    // The dialog is redrawn every second, so the retry needs no timer of its own.
    if (error?.isTransient && performance.now() > state.checkedAt + RETRY_MS) startOver();

    const dangers = review?.token ? [...dangersOf(review, subject.intent), ...(subject.warnings ?? [])] : [];
    const isSaved = isAlreadySaved(state);
    return {
      title: subject.title,
      body: review?.token ? planBody(state, review, dangers, loadPage) : blockedBody(state, recheck),
      footer: !isSaved && noteField(subject, review, dangers.length > 0),
      submitLabel: isSaved ? "Done" : subject.submitLabel,
      isBlocked: !review?.total && !isSaved,
      isDangerous: dangers.length > 0,
      isWide: true,
      submit,
    };
  });
  startOver();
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
  return isUnconfirmed(subject) && Boolean(review?.done);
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
 * @param {(offset: number) => void} loadPage
 */
function planBody({ subject, offset, isRenewed, hasFailed }, review, dangers, loadPage) {
  const { total = 0, changes = [] } = review;
  if (total === 0) return h("p", "There is nothing to change.");

  const isHarmless = dangers.length === 0 && !isRenewed && !hasFailed;
  return [
    isRenewed && notice("warn", "The keys have changed since the last review.", "Check this new one."),
    isRenewed && unconfirmedNotice(),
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
 * @param {() => void} recheck
 */
function blockedBody(state, recheck) {
  const { subject, review, error } = state;
  if (isAlreadySaved(state)) {
    return notice("good", "These changes are already saved.", "Only the server's response was lost.");
  }
  if (error) {
    const title = error.isTransient ? "The edits cannot be checked now." : "The server refused the edits.";
    const retry = button("Check again", recheck);
    return [notice("bad", title, inlineText(error.message), retry), subject.whenBlocked?.()];
  }
  if (review || !subject.intent) return [unconfirmedNotice(), subject.whenBlocked?.(review)];

  const title = connection.hasLeader ? "Checking the edits…" : "Waiting for the cluster to elect a leader…";
  return notice("info", title);
}

function unconfirmedNotice() {
  return unconfirmedIntent && notice("warn", "Your last attempt may have been written.",
    "The server has not confirmed it, so some of the newer changes may be your own. Check the history.");
}

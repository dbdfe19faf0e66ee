// The two things that appear on top of the page: a modal dialog, and a toast that briefly reports a success.

import { asApiError, h, onUserLeft, refreshAll, remember, setState } from "../lib/index.js";
import { button, notice } from "./controls.js";
import { inlineText } from "./text.js";

/**
 * The content and behaviour of a dialog.
 * @typedef {object} DialogForm
 * @property {Child} title
 * @property {Child} body
 * @property {Child} [footer] Content beside the buttons.
 * @property {string} submitLabel
 * @property {string} [dismissLabel] Replaces "Cancel", if that could be mistaken for the action.
 * @property {boolean} [isBlocked] Disables the submit button.
 * @property {boolean} [isDangerous] Colours the submit button as a warning.
 * @property {boolean} [hidesError] Hides the error of the last `submit`, because the body knows better.
 * @property {boolean} [isWide]
 * @property {(fields: Record<string, string>, isOpen: () => boolean) => unknown} submit Receives the values
 *   of the inputs by name. The dialog closes afterwards, unless this function returns `false` or throws. The
 *   user can close it sooner, so call `isOpen` before starting another step after an `await`.
 */

const TOAST_MS = 6000;

/** If submitting takes longer than this, the dialog says that it is waiting. */
const SLOW_SUBMIT_MS = 500;

/**
 * The open dialog. `id` increases with each dialog, so that a slow request of an earlier dialog cannot close
 * the current one.
 * @type {{id: number, describe?: () => DialogForm}}
 */
const currentDialog = { id: 0 };

/** @type {{message?: Child, visibleUntil: number}} */
const toast = { visibleUntil: 0 };

/**
 * The last request that failed after the user had closed its dialog.
 * @type {{title?: Child, error?: unknown}}
 */
const lateFailure = {};

onUserLeft(() => {
  closeDialog();
  toast.visibleUntil = 0;
  lateFailure.error = undefined;
});

/** An error whose message is written for the user. If `submit` throws it, the dialog shows it unchanged. */
export class FormError extends Error {}

/**
 * Opens a dialog. `describe` is called on every redraw, so the content can change while the dialog is open.
 * @param {() => DialogForm} describe
 */
export function openDialog(describe) {
  setState(currentDialog, { id: currentDialog.id + 1, describe });
}

/** Closes the dialog. The browser returns the focus to the control that opened it. */
export function closeDialog() {
  document.querySelector("dialog")?.close();
  setState(currentDialog, { describe: undefined });
}

/** Moves the focus to the body of a wide dialog. */
export function focusDialog() {
  const body = document.querySelector("dialog .body");
  if (body instanceof HTMLElement) body.focus();
}

/** @param {Child} message */
export function showToast(message) {
  setState(toast, { message, visibleUntil: performance.now() + TOAST_MS });
}

/**
 * Shows a toast after a successful action, and reloads all data, because the action may have changed it.
 * @param {Child[]} message
 */
export function reportSuccess(...message) {
  showToast(message);
  refreshAll();
}

/** Renders the failure of a request whose dialog was already closed, until the user dismisses it. */
export function lateFailureBanner() {
  const { title, error } = lateFailure;
  if (error === undefined) return undefined;

  const dismiss = button("Dismiss", () => setState(lateFailure, { error: undefined }));
  return errorNotice(error, [title, ": "], dismiss);
}

/** Renders the open dialog and the toast, if there are any. */
export function overlays() {
  const isToastVisible = performance.now() < toast.visibleUntil;
  return [
    currentDialog.describe && dialog(currentDialog.describe()),
    h("div.toast", { role: "status" }, isToastVisible && h("p", toast.message)),
  ];
}

/** @param {DialogForm} form */
function dialog(form) {
  const { id } = currentDialog;
  /** @type {{isSubmitting: boolean, submittedAt: number, errorNotice?: Child}} */
  const state = remember(`dialog ${id}`, () => ({ isSubmitting: false, submittedAt: 0 }));
  const isDisabled = Boolean(state.isSubmitting || form.isBlocked);
  const isOpen = () => id === currentDialog.id && currentDialog.describe !== undefined;

  /** @param {SubmitEvent & {target: HTMLFormElement}} event */
  async function onsubmit(event) {
    event.preventDefault();
    if (isDisabled) return;

    const fields = /** @type {Record<string, string>} */ (Object.fromEntries(new FormData(event.target)));
    setState(state, { isSubmitting: true, submittedAt: performance.now(), errorNotice: undefined });
    try {
      const outcome = await form.submit(fields, isOpen);
      if (outcome !== false && isOpen()) {
        closeDialog();
        focusView();
      }
    } catch (error) {
      state.errorNotice = errorNotice(error);
      if (!isOpen()) setState(lateFailure, { title: form.title, error });
    }
    setState(state, { isSubmitting: false });
  }

  /** @type {Props} */
  const props = {
    key: id,
    "aria-labelledby": "dialog-title",
    mounted: (element) => element.showModal(),
    onclick(event) {
      // Otherwise, the view that a link opens would be hidden behind the dialog.
      if (event.target.closest("a[href^='#']")) closeDialog();
    },
    onclose() {
      if (id === currentDialog.id) closeDialog();
    },
  };
  const isSlow = state.isSubmitting && performance.now() > state.submittedAt + SLOW_SUBMIT_MS;
  const waitingNotice = isSlow && notice("info", "Waiting for the server…",
    "Closing this dialog does not stop a write that was already sent.");

  const status = waitingNotice || (!form.hidesError && state.errorNotice);
  const submitClass = form.isDangerous ? "danger" : "primary";
  return h(form.isWide ? "dialog.wide" : "dialog", props,
    h("form", { onsubmit },
      h("h2", { id: "dialog-title" }, form.title),
      // The body of a wide dialog can be long, and must accept the focus to be scrolled with the keyboard.
      h("div.body", { tabindex: form.isWide ? 0 : undefined }, status, form.body),
      h("div.footer",
        form.footer,
        button(form.dismissLabel ?? "Cancel", closeDialog),
        h(`button.button.${submitClass}`, { "aria-disabled": isDisabled }, form.submitLabel),
      ),
    ),
  );
}

/** After a success, the control that opened the dialog often disappears, so the view gets the focus. */
function focusView() {
  // An editor that has appeared behind the dialog could not take the focus by itself.
  const main = document.querySelector("main");
  const target = main?.querySelector("textarea") ?? main;
  target?.focus();
}

/**
 * @param {unknown} caught
 * @param {Child} [prefix]
 * @param {Child} [actions]
 */
function errorNotice(caught, prefix, actions) {
  if (caught instanceof FormError) return notice("bad", [prefix, caught.message], "", actions);

  const error = asApiError(caught);
  const advice = error.isTransient && "The request may or may not have taken effect. You can try again.";
  return notice("bad", [prefix, inlineText(error.message)], advice, actions);
}

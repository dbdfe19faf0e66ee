// The two things that appear on top of the page: a modal dialog, and a toast that briefly reports a success.

import { asApiError, h, refreshAll, remember, setState } from "../lib/index.js";
import { button, notice } from "./controls.js";
import { inlineText } from "./text.js";

/**
 * The content and behaviour of a dialog.
 * @typedef {object} DialogForm
 * @property {Child} title
 * @property {Child} body
 * @property {Child} [footer] Content beside the buttons.
 * @property {string} submitLabel
 * @property {boolean} [isBlocked] Disables the submit button.
 * @property {boolean} [isDangerous] Colours the submit button as a warning.
 * @property {boolean} [isWide]
 * @property {(fields: Record<string, string>) => unknown} submit Receives the values of the inputs by name.
 *   The dialog closes afterwards, unless this function returns `false` or throws.
 */

const TOAST_MS = 6000;

/**
 * The open dialog. `id` increases with each dialog, so that a slow request of an earlier dialog cannot close
 * the current one.
 * @type {{id: number, describe?: () => DialogForm}}
 */
const currentDialog = { id: 0 };

/** @type {{message?: Child, visibleUntil: number}} */
const toast = { visibleUntil: 0 };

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
  /** @type {{isSubmitting: boolean, errorNotice?: Child}} */
  const state = remember(`dialog ${id}`, () => ({ isSubmitting: false }));
  const isDisabled = Boolean(state.isSubmitting || form.isBlocked);

  /** @param {SubmitEvent & {target: HTMLFormElement}} event */
  async function onsubmit(event) {
    event.preventDefault();
    if (isDisabled) return;

    const fields = /** @type {Record<string, string>} */ (Object.fromEntries(new FormData(event.target)));
    setState(state, { isSubmitting: true, errorNotice: undefined });
    try {
      const outcome = await form.submit(fields);
      if (outcome !== false && id === currentDialog.id) {
        closeDialog();
        // After a success, the control that opened the dialog often disappears, so focus the view instead.
        document.querySelector("main")?.focus();
      }
    } catch (error) {
      state.errorNotice = errorNotice(error);
    }
    setState(state, { isSubmitting: false });
  }

  /** @type {Props} */
  const props = {
    key: id,
    "aria-labelledby": "dialog-title",
    mounted: (element) => element.showModal(),
    onclose() {
      if (id === currentDialog.id) closeDialog();
    },
  };
  const submitClass = form.isDangerous ? "danger" : "primary";
  return h(form.isWide ? "dialog.wide" : "dialog", props,
    h("form", { onsubmit },
      h("h2", { id: "dialog-title" }, form.title),
      // The body of a wide dialog can be long, and must accept the focus to be scrolled with the keyboard.
      h("div.body", { tabindex: form.isWide ? 0 : undefined }, state.errorNotice, form.body),
      h("div.footer",
        form.footer,
        button("Cancel", closeDialog),
        h(`button.button.${submitClass}`, { "aria-disabled": isDisabled }, form.submitLabel),
      ),
    ),
  );
}

/** @param {unknown} caught */
function errorNotice(caught) {
  if (caught instanceof FormError) return notice("bad", caught.message);

  const error = asApiError(caught);
  const advice = error.isTransient && "The request may or may not have taken effect. You can try again.";
  return notice("bad", inlineText(error.message), advice);
}

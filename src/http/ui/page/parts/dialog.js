// The modal dialog, and the short message that reports a success.

import { asApiError, change, h, refreshAll, remember } from "../lib/index.js";
import { button, notice } from "./controls.js";
import { inline } from "./text.js";

/**
 * `action` is the label of the button that submits. If `submit` returns `false`, the dialog stays open.
 * @typedef {{title: Child, body: Child, footer?: Child, action: string, isBlocked?: boolean,
 *   isDangerous?: boolean, isWide?: boolean, submit: (fields: Record<string, string>) => unknown}} Form
 */

const TOAST_MS = 6000;

/** @type {{form?: () => Form, opened: number, toast?: Child, toastUntil: number}} */
const overlay = { opened: 0, toastUntil: 0 };

/** Opens a dialog. `form` is called for each frame. @param {() => Form} form */
export const openDialog = (form) => change(overlay, { form, opened: overlay.opened + 1 });

/** Closes the dialog. The focus returns to the control that opened it. */
export function closeDialog() {
  document.querySelector("dialog")?.close();
  change(overlay, { form: undefined });
}

/** Reports a success, and reads again what it may have changed. @param {Child[]} toast */
export function announce(...toast) {
  change(overlay, { toast, toastUntil: performance.now() + TOAST_MS });
  refreshAll();
}

/** A failure that the user can correct in the form. */
export class Mistake extends Error {}

export function overlays() {
  const toast = performance.now() < overlay.toastUntil && h("p", overlay.toast);
  return [overlay.form && dialog(overlay.form()), h("div.toast", { role: "status" }, toast)];
}

/** @param {Form} form */
function dialog(form) {
  const [key, action] = [overlay.opened, form.action];
  const state = remember(`dialog ${key}`, () => ({ isBusy: false, failure: /** @type {Child} */ (false) }));
  const isOff = Boolean(state.isBusy || form.isBlocked);
  const close = () => key === overlay.opened && closeDialog();

  /** @param {SubmitEvent & {target: HTMLFormElement}} event */
  async function onsubmit(event) {
    event.preventDefault();
    if (isOff) return;
    const fields = /** @type {Record<string, string>} */ (Object.fromEntries(new FormData(event.target)));
    change(state, { isBusy: true, failure: false });
    try {
      if ((await form.submit(fields)) !== false && key === overlay.opened) {
        closeDialog();
        // The control that opened the dialog is often gone after a success.
        document.querySelector("main")?.focus();
      }
    } catch (error) {
      state.failure = failure(error);
    }
    change(state, { isBusy: false });
  }

  const mounted = (/** @type {HTMLDialogElement} */ element) => element.showModal();
  const props = { key, "aria-labelledby": "dialog-title", mounted, onclose: close };
  return h(form.isWide ? "dialog.wide" : "dialog", props, h("form", { onsubmit },
    h("h2", { id: "dialog-title" }, form.title),
    h("div.body", { tabindex: form.isWide && 0 }, state.failure, form.body),
    h("div.footer", form.footer, button("Cancel", closeDialog),
      h(`button.button.${form.isDangerous ? "danger" : "primary"}`, { "aria-disabled": isOff }, action))));
}

/** @param {unknown} caught */
function failure(caught) {
  if (caught instanceof Mistake) return notice("bad", caught.message);
  const error = asApiError(caught);
  const advice = error.isTemporary && "The request may or may not have taken effect. You can try it again.";
  return notice("bad", inline(error.message), advice);
}

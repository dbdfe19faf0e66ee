// The button that copies a key or value to the clipboard.

import { h } from "../lib/index.js";
import { showToast } from "./dialog.js";
import { icon } from "./icons.js";

/**
 * @param {string} subject What is copied, as in "the key".
 * @param {() => string} getText
 */
export function copyButton(subject, getText) {
  /** @param {Event & {currentTarget: Element}} event */
  async function onclick({ currentTarget }) {
    const text = getText();

    let isCopied = true;
    try {
      await navigator.clipboard.writeText(text);
    } catch {
      // Browsers offer `navigator.clipboard` only over HTTPS and on localhost.
      isCopied = copyByCommand(text, currentTarget);
    }
    showToast(isCopied ? `Copied ${subject}.` : "The browser refused to copy. Select the text instead.");
  }

  const label = `Copy ${subject}`;
  return h("button.copy", { type: "button", "aria-label": label, title: label, onclick }, icon("copy"));
}

/**
 * Runs the browser's Copy command, and replaces what it copies. Copying from a hidden textarea would be
 * simpler, but would change the line endings. Returns whether it has worked.
 * @param {string} text
 * @param {Element} element It is selected briefly, because some browsers copy only if there is a selection.
 */
function copyByCommand(text, element) {
  /** @param {ClipboardEvent} event */
  function onCopy(event) {
    event.clipboardData?.setData("text/plain", text);
    event.preventDefault();
  }

  getSelection()?.selectAllChildren(element);
  document.addEventListener("copy", onCopy);
  const isCopied = document.execCommand("copy");
  document.removeEventListener("copy", onCopy);
  getSelection()?.removeAllRanges();
  return isCopied;
}

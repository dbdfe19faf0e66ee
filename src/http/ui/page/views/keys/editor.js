// The editor of a value. It stores every keystroke in the key's draft, so the user can visit other keys
// without losing anything.

import {
  cached, discardDrafts, h, indentJson, isJson, isPending, remember, setState, ttlToWrite, validationError,
} from "../../lib/index.js";
import { button, field, inputValue } from "../../parts/index.js";
import { openReview } from "../saving.js";

const FORMAT_LABELS = { text: "Text", crlf: "Text with CR LF line endings", hex: "Bytes in hex" };

/** @param {Draft} draft */
export function editor(draft) {
  const textarea = h("textarea", {
    value: draft.text,
    dir: "ltr",
    "aria-label": "Value",
    spellcheck: "false",
    autocapitalize: "none",
    oninput: (event) => editDraft(draft, { text: inputValue(event) }),
    mounted: (element) => element.focus(),
  });

  return [
    h("div.card.editor", { key: draft.key }, editorHeader(draft), textarea, editorFooter(draft)),
    h("p.muted", "This edit is kept if you open another key, so you can save several edits together."),
  ];
}

/**
 * @param {Draft} draft
 * @param {Partial<Draft>} fields
 */
function editDraft(draft, fields) {
  setState(draft, { ...fields, isTouched: true });
}

/** @param {Draft} draft */
function editorHeader(draft) {
  const { key, base, text, format } = draft;
  const { isJsonNow, wasJson } = cached(`editor ${key}`, [text], () => ({
    isJsonNow: isJson(text),
    wasJson: isJson(base?.value ?? ""),
  }));

  // Unlike a validation error, broken JSON does not prevent saving, because a value may be any text.
  let warning = validationError(draft);
  if (!warning && wasJson && !isJsonNow) warning = "This is no longer valid JSON.";

  return h("header",
    h("span.muted", isJsonNow ? "JSON" : FORMAT_LABELS[format]),
    h("span.grow.mistake", { role: "status" }, warning),
    isJsonNow && button("Indent", () => editDraft(draft, { text: indentJson(text) }), { classes: "quiet" }),
  );
}

/** @param {Draft} draft */
function editorFooter(draft) {
  // The remaining TTL is computed only once. Otherwise it would count down while the user tries to edit it.
  const initialTtl = remember(`ttl ${draft.key}`, () => draft.ttl ?? String(ttlToWrite(draft) ?? ""));

  return h("footer",
    field("TTL in seconds", {
      value: initialTtl,
      placeholder: "None",
      oninput: (event) => editDraft(draft, { ttl: inputValue(event) }),
    }),
    h("div.actions",
      button("Discard", () => discardDrafts([draft])),
      button("Review and save", openReview, { classes: "primary", isDisabled: !isPending(draft) }),
    ),
  );
}

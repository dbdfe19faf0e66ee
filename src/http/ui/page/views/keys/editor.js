// The editor of a value. Each keystroke goes to the draft, so nothing is lost when the user looks elsewhere.

import {
  cached, change, discard, h, indent, isJson, isPending, mistakeIn, newTtl, remember,
} from "../../lib/index.js";
import { button, field, typed } from "../../parts/index.js";
import { review } from "../saving.js";

const FORMATS = { text: "Text", crlf: "Text, with CR LF at the ends of lines", hex: "Bytes in hex" };

/** @param {Draft} draft */
export function editor(draft) {
  const { key, base, text, format } = draft;
  const edit = (/** @type {Partial<Draft>} */ to) => change(draft, { ...to, isTouched: true });
  const [isValid, wasValid] = cached(`editor ${key}`, [text], () => [text, base?.value ?? ""].map(isJson));
  const mistake = mistakeIn(draft) ?? (wasValid && !isValid && "This is no longer valid JSON.");
  // The rest of a TTL is read once, so that it does not count down under the user's cursor.
  const ttl = remember(`ttl ${key}`, () => draft.ttl ?? String(newTtl(draft) ?? ""));
  return [
    h("div.card.editor", { key },
      h("header", h("span.muted", isValid ? "JSON" : FORMATS[format]),
        h("span.grow.mistake", { role: "status" }, mistake),
        isValid && button("Indent", () => edit({ text: indent(text) }), { look: "quiet" })),
      h("textarea", {
        value: text, dir: "ltr", "aria-label": "Value", spellcheck: "false", autocapitalize: "none",
        oninput: (event) => edit({ text: typed(event) }), mounted: (element) => element.focus(),
      }),
      h("footer",
        field("TTL in seconds", {
          value: ttl, placeholder: "None", oninput: (event) => edit({ ttl: typed(event) }),
        }),
        h("div.actions",
          button("Discard", () => discard([draft])),
          button("Review and save", review, { look: "primary", off: !isPending(draft) })))),
    h("p.muted", "To save several edits together, go on to another key. This edit is kept."),
  ];
}

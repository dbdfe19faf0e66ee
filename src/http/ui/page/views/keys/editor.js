// The editor of a value. It stores every keystroke in the key's draft, so the user can visit other keys
// without losing anything.

import { restoreLineEndings } from "../../lib/endings.js";
import {
  ERROR_CODE, cached, discardDrafts, h, indentJson, isJson, isPending, remember, setState, ttlToWrite,
  validationError, withLineFeeds,
} from "../../lib/index.js";
import { describePlace, findSyntaxProblem, languageOf } from "../../lib/syntax/index.js";
import { codeArea, replaceInCodeArea, selectInCodeArea } from "../../parts/code.js";
import {
  UNUSUAL_CHARACTER, button, characterName, field, inputValue, markInvisible, notice,
} from "../../parts/index.js";
import { openReview } from "../saving.js";

/**
 * What the editor has found in a text.
 * @typedef {object} Findings
 * @property {string} [text]
 * @property {import("../../lib/syntax/index.js").Language} [language]
 * @property {ReturnType<typeof findSyntaxProblem>} [problem]
 * @property {{offset: number, character: string, place: string}} [invisible] The first such character.
 */

/** A longer text is checked only after the user has stopped typing for `TYPING_PAUSE_MS`. */
const INSTANT_CHECK_CHARACTERS_MAX = 50_000;
const TYPING_PAUSE_MS = 500;

/**
 * @param {Draft} draft
 * @param {QueryResult<Listing>} stored The key as it is in the store now.
 */
export function editor(draft, stored) {
  const text = cached("editor text", [draft.text], () => withLineFeeds(draft.text));
  const findings = draft.format === "hex" ? {} : currentFindings(draft, text);

  const area = codeArea({
    text,
    language: findings.language,
    mistakeOffset: findings.problem?.offset,
    onEdit: (edited) => editText(draft, edited, draft.format),
  });
  return [
    changeNotice(draft, stored),
    h("div.card.editor", { key: draft.key },
      editorHeader(draft, text, findings),
      area,
      findingLines(draft, findings),
      editorFooter(draft, stored),
    ),
    h("p.muted", "This edit is kept if you open another key, so you can save several edits together."),
  ];
}

/**
 * @param {Draft} draft
 * @param {string} edited The text in the editor, whose lines end with LF.
 * @param {Draft["format"]} format
 */
function editText(draft, edited, format) {
  const text = format === "mixed" ? restoreLineEndings(draft.mixedOriginal ?? "", edited) : edited;
  setState(draft, { text, format, isTouched: true });
}

/**
 * @param {Draft} draft
 * @param {string} text
 * @returns {Findings}
 */
function currentFindings({ key, base }, text) {
  /** @type {Findings} */
  const findings = remember(`findings ${key}`, () => ({}));
  const storedLanguage = cached("stored language", [key, base], () => languageOf(key, base?.value ?? ""));
  const typedAt = cached("typed at", [text], () => performance.now());
  if (findings.text === text) return findings;

  // The page is redrawn every second, so a postponed check needs no timer of its own.
  const isTyping = findings.text !== undefined && performance.now() < typedAt + TYPING_PAUSE_MS;
  if (isTyping && text.length > INSTANT_CHECK_CHARACTERS_MAX) return { language: findings.language };

  // A new text is recognised only while it is valid. Keep its language until the user starts over.
  const earlierLanguage = findings.text?.[0] === text[0] ? findings.language : undefined;
  findings.language = storedLanguage ?? earlierLanguage ?? languageOf(key, text);
  findings.problem = findings.language && text ? findSyntaxProblem(findings.language, text) : undefined;
  findings.invisible = firstInvisible(text);
  findings.text = text;
  return findings;
}

/** @param {string} text */
function firstInvisible(text) {
  const match = UNUSUAL_CHARACTER.exec(text);
  if (!match) return undefined;
  return { offset: match.index, character: match[0], place: describePlace(text, match.index) };
}

/**
 * Warns if the key is no longer as it was when the user began to edit it.
 * @param {Draft} draft
 * @param {QueryResult<Listing>} stored
 */
function changeNotice(draft, stored) {
  const change = storedChange(draft, stored);
  if (!change) return undefined;

  const title = `This key was ${change} after you opened the editor.`;
  if (!isPending(draft)) {
    return notice("warn", title, "", button("Close the editor", () => discardDrafts([draft])));
  }

  const advice = "Your text is kept. Compare both versions to choose one.";
  return notice("warn", title, advice, button("Compare", openReview));
}

/**
 * @param {Draft} draft
 * @param {QueryResult<Listing>} stored
 */
function storedChange({ base, index }, { data, error }) {
  if (error?.code === ERROR_CODE.keyNotFound) return base && "deleted";

  // After a conflict was resolved, the draft's base can be newer than the listing.
  if (!data || data.index < index) return undefined;
  if (!base) return "created";

  const { node } = data;
  if (node.modified === base.modified) return undefined;
  if (node.dir || !(base.expires || base.leased)) return "changed";

  // Each renewal of a TTL is a write, so only another value counts. A masked secret cannot be compared.
  const isValueLoaded = node.value !== undefined || node.base64 !== undefined;
  return isValueLoaded && (node.value !== base.value || node.base64 !== base.base64) && "changed";
}

/**
 * @param {Draft} draft
 * @param {string} text
 * @param {Findings} findings
 */
function editorHeader(draft, text, { language, problem }) {
  if (draft.format === "hex") return h("header", h("span.muted", "Bytes in hex"));

  function indent() {
    // The check of a long text may still be pending.
    if (isJson(text)) replaceInCodeArea(indentJson(text));
  }

  /**
   * @param {Draft["format"]} format
   * @param {string} label
   * @param {string} title
   */
  function ending(format, label, title) {
    const onclick = () => editText(draft, text, format);
    return h("button", { "aria-pressed": format === draft.format, title, onclick }, label);
  }

  return h("header",
    h("span.muted.grow", language ?? "Text"),
    language === "JSON" && button("Indent", indent, { classes: "quiet", isDisabled: Boolean(problem) }),
    h("div.choice", { role: "group", "aria-label": "Line endings" },
      h("span.muted", "Line endings"),
      draft.mixedOriginal && ending("mixed", "As stored", "Each line keeps the ending that it has now"),
      ending("text", "LF", "As on Linux and macOS"),
      ending("crlf", "CR LF", "As on Windows"),
    ),
  );
}

/**
 * Lists what needs attention. Only a validation error prevents saving, because a value may be any text.
 * @param {Draft} draft
 * @param {Findings} findings
 */
function findingLines(draft, { language, problem, invisible }) {
  const error = cached("validation", [draft, draft.text, draft.ttl], () => validationError(draft));

  /**
   * @param {{place: string, offset: number}} finding
   * @param {number} length How many characters a click selects.
   */
  function placeButton({ place, offset }, length) {
    return h("button", { onclick: () => selectInCodeArea(offset, length) }, place);
  }

  return h("div.findings", { role: "status" },
    error && h("p.bad", error),
    problem && h("p.bad", placeButton(problem, 0), ` Invalid ${language}. ${problem.reason}`),
    invisible && h("p.warn",
      placeButton(invisible, invisible.character.length),
      ` There is ${characterName(invisible.character)} here: `, markInvisible(invisible.character),
    ),
  );
}

/**
 * @param {Draft} draft
 * @param {QueryResult<Listing>} stored
 */
function editorFooter(draft, { data, error }) {
  // The remaining TTL counts down, except while the user is in the field.
  const shown = remember(`ttl ${draft.key}`, () => ({ ttl: "" }));
  if (!document.activeElement?.matches(".editor footer input")) {
    const current = error?.code === ERROR_CODE.keyNotFound ? undefined : (data?.node ?? draft.base);
    shown.ttl = draft.ttl ?? String(ttlToWrite(draft, current) ?? "");
  }
  const hasLease = draft.base?.lease !== undefined;

  /** @param {Event} event */
  function oninput(event) {
    // For a key with a v3 lease, the field starts empty, so emptying it again must keep the lease.
    const ttl = inputValue(event);
    setState(draft, { ttl: hasLease && ttl.trim() === "" ? undefined : ttl, isTouched: true });
  }

  return h("footer",
    field("TTL in seconds", { value: shown.ttl, placeholder: hasLease ? "Keep lease" : "None", oninput }),
    h("div.actions",
      button("Discard", () => discardDrafts([draft])),
      button("Review and save", openReview, { classes: "primary", isDisabled: !isPending(draft) }),
    ),
  );
}

// A text area with line numbers, colours, and marks for syntax errors and invisible characters.
//
// The user types into an ordinary `<textarea>`, so undo, input methods and screen readers work as everywhere
// else. Its letters are transparent. Behind it lies the *backdrop*, which shows the same text in colour, and
// must wrap it at exactly the same places. No mark in the backdrop may therefore take up space.
//
// To stay quick with large values, the backdrop consists of *blocks* of lines. A keystroke replaces only one
// block, and the blocks that are scrolled out of sight are plain text.

import { cached, h, remember, setState } from "../lib/index.js";
import { colourLines } from "../lib/syntax/colours.js";
import { languageOf } from "../lib/syntax/index.js";
import { inputValue } from "./controls.js";
import { UNUSUAL_CHARACTER, markInvisible } from "./text.js";

/** @typedef {import("../lib/syntax/index.js").Language} Language */

/**
 * @typedef {object} CodeBlock
 * @property {number} id
 * @property {string} text Whole lines, each with its LF.
 * @property {number} lineCount
 * @property {Child} plain Its description while it is out of sight.
 */

/** @typedef {{blocks: CodeBlock[], firstVisible: number, lastVisible: number}} BackdropState */

// A block ends with the line in which it reaches one of these sizes.
const BLOCK_LINES = 50;
const BLOCK_CHARACTERS = 4000;

/** If a line makes a block longer than this, there is no backdrop, because it would slow down typing. */
const BLOCK_CHARACTERS_MAX = 24_000;

/** Maximum length of a replacement that can be undone. Browsers take seconds to record a longer one. */
const UNDOABLE_CHARACTERS_MAX = 20_000;

let lastBlockId = 0;

/**
 * Renders the text area. The page contains at most one.
 * @param {object} options
 * @param {string} options.text Its lines end with LF.
 * @param {Language} [options.language]
 * @param {number} [options.mistakeOffset]
 * @param {(text: string) => void} options.onEdit
 */
export function codeArea({ text, language, mistakeOffset, onEdit }) {
  /** @type {BackdropState} */
  const state = remember("backdrop", () => ({ blocks: [], firstVisible: 0, lastVisible: 0 }));
  state.blocks = cached("blocks", [text], () => updateBlocks(state.blocks, `${text}\n`));
  const hasBackdrop = state.blocks.every((block) => block.text.length <= BLOCK_CHARACTERS_MAX);

  // An edit can bring other blocks into sight without scrolling.
  requestAnimationFrame(() => followScrolling(state));

  return h("div.code", { dir: "ltr" },
    hasBackdrop && h("div.backdrop", { "aria-hidden": true }, renderBlocks(state, language, mistakeOffset)),
    h("textarea", {
      value: text,
      "aria-label": "Value",
      spellcheck: "false",
      autocapitalize: "none",
      autocorrect: "off",
      oninput: (event) => onEdit(inputValue(event)),
      onscroll: () => followScrolling(state),
      mounted(element) {
        // A long text opens at its start. In a single line, the user more likely wants to change the end.
        if (text.includes("\n")) element.setSelectionRange(0, 0);
        element.focus();
      },
    }),
  );
}

/** @returns {HTMLTextAreaElement | null} */
function findTextarea() {
  return document.querySelector(".code textarea");
}

/**
 * Selects characters in the text area, and scrolls to them.
 * @param {number} offset
 * @param {number} length
 */
export function selectInCodeArea(offset, length) {
  // Browsers scroll to the caret when the focus arrives, but not when a script changes the selection.
  const textarea = findTextarea();
  textarea?.blur();
  textarea?.setSelectionRange(offset, offset);
  textarea?.focus();
  textarea?.setSelectionRange(offset, offset + length);
}

/**
 * Replaces the whole text as if the user had typed it, so that it can be undone.
 * @param {string} text
 */
export function replaceInCodeArea(text) {
  const textarea = findTextarea();
  if (!textarea) return;

  selectInCodeArea(0, textarea.value.length);
  if (text.length > UNDOABLE_CHARACTERS_MAX || !document.execCommand("insertText", false, text)) {
    textarea.value = text;
    textarea.dispatchEvent(new Event("input"));
  }
  selectInCodeArea(0, 0);
}

/**
 * Scrolls the backdrop to where the textarea is, and redraws it if other blocks have come into sight.
 * @param {BackdropState} state
 */
function followScrolling(state) {
  const textarea = findTextarea();
  const backdrop = textarea?.previousElementSibling;
  if (!textarea || !backdrop) return;

  const { scrollTop, clientHeight } = textarea;
  backdrop.scrollTop = scrollTop;

  const tops = Array.from(backdrop.children, (block) => /** @type {HTMLElement} */ (block).offsetTop);
  const firstVisible = Math.max(0, tops.findLastIndex((top) => top <= scrollTop));
  const lastVisible = tops.findLastIndex((top) => top <= scrollTop + clientHeight);
  if (firstVisible !== state.firstVisible || lastVisible !== state.lastVisible) {
    setState(state, { firstVisible, lastVisible });
  }
}

/**
 * Divides a text into blocks. It reuses the old blocks before and after the edited place.
 * @param {CodeBlock[]} oldBlocks
 * @param {string} text It ends with LF.
 */
function updateBlocks(oldBlocks, text) {
  let rest = text;

  const head = [];
  for (const block of oldBlocks) {
    if (rest.slice(0, block.text.length) !== block.text) break;
    head.push(block);
    rest = rest.slice(block.text.length);
  }

  const tail = [];
  for (const block of oldBlocks.slice(head.length).reverse()) {
    const start = rest.length - block.text.length;
    const startsLine = start === 0 || rest[start - 1] === "\n";
    if (!startsLine || rest.slice(start) !== block.text) break;
    tail.push(block);
    rest = rest.slice(0, start);
  }

  while (rest !== "") {
    const block = firstBlockOf(rest);
    head.push(block);
    rest = rest.slice(block.text.length);
  }
  return [...head, ...tail.reverse()];
}

/**
 * @param {string} lines
 * @returns {CodeBlock}
 */
function firstBlockOf(lines) {
  let end = 0;
  let lineCount = 0;
  while (end < Math.min(lines.length, BLOCK_CHARACTERS) && lineCount < BLOCK_LINES) {
    end = lines.indexOf("\n", end) + 1;
    lineCount += 1;
  }

  lastBlockId += 1;
  // A mere slice would keep the whole text of this keystroke in memory for as long as the block exists.
  const text = structuredClone(lines.slice(0, end));
  return { id: lastBlockId, text, lineCount, plain: h("div", { key: lastBlockId }, text) };
}

/**
 * @param {BackdropState} state
 * @param {Language | undefined} language
 */
function renderBlocks({ blocks, firstVisible, lastVisible }, language, mistakeOffset = -1) {
  const rendered = [];
  let firstLine = 1;
  let offset = 0;
  for (const [i, block] of blocks.entries()) {
    if (i < firstVisible || i > lastVisible) {
      rendered.push(block.plain);
    } else {
      /** @type {Parameters<typeof colouredBlock>} */
      const inputs = [block, blocks[i - 1], language, firstLine, mistakeOffset - offset];
      rendered.push(cached(`block ${block.id}`, inputs, () => colouredBlock(...inputs)));
    }
    firstLine += block.lineCount;
    offset += block.text.length;
  }
  return rendered;
}

/**
 * @param {CodeBlock} block
 * @param {CodeBlock | undefined} previous It is coloured too, because a text of YAML may have started in it.
 * @param {Language | undefined} language
 * @param {number} firstLine
 * @param {number} mistakeOffset Counted from the start of this block. It may lie outside of the block.
 */
function colouredBlock(block, previous, language, firstLine, mistakeOffset) {
  const lines = `${previous?.text ?? ""}${block.text}`.split("\n").slice(0, -1);

  let offset = 0;
  const rows = colourLines(language, lines).slice(-block.lineCount).map((tokens, i) => {
    const lineStart = offset;
    const content = tokens.map(({ text, colour }) => {
      const isMistake = offset <= mistakeOffset && mistakeOffset < offset + text.length;
      offset += text.length;

      const className = isMistake ? "culprit" : colour;
      return className ? h(`span.${className}`, outlineInvisible(text)) : outlineInvisible(text);
    });
    offset += "\n".length;

    const hasMistake = lineStart <= mistakeOffset && mistakeOffset < offset;
    return h(hasMistake ? "div.bad" : "div", { "data-line": firstLine + i }, content, "\n");
  });
  return h("div", { key: block.id }, rows);
}

/**
 * Draws a box around each invisible character. Unlike `markInvisible`, it leaves the character in place.
 * @param {string} text
 */
function outlineInvisible(text) {
  return text.split(UNUSUAL_CHARACTER).map((part, i) => (i % 2 === 1 ? h("span.invisible", part) : part));
}

/**
 * Renders a part of a node's value for reading, in the same colours as in the editor.
 * @param {KeyNode} node
 * @param {string} text
 */
export function colouredText({ key, value = "" }, text) {
  return colourLines(languageOf(key, value), text.split("\n")).map((tokens, i) => [
    i > 0 && "\n",
    tokens.map((token) => {
      const content = markInvisible(token.text, "\t");
      return token.colour ? h(`bdi.${token.colour}`, content) : content;
    }),
  ]);
}

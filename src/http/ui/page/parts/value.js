// Displays a value, either as a short preview in a table, or in full as text, indented JSON or hex.

import {
  HEX_BYTES_PER_LINE, bytesOf, cached, formatCount, formatSize, h, indentJson, isJson, remember, setState,
  toHex,
} from "../lib/index.js";
import { copyButton } from "./clipboard.js";
import { paginate } from "./controls.js";
import { exactText, markInvisible } from "./text.js";

// Long values are split into pages, because a browser takes seconds to lay out megabytes of text.
const CHARACTERS_PER_PAGE = 20_000;
const HEX_BYTES_PER_PAGE = 1024;

/** The width of a full line of hex: two digits per byte, with spaces between the bytes. */
const HEX_LINE_WIDTH = 3 * HEX_BYTES_PER_LINE - 1;

/** Renders the dots that are shown instead of a secret value. */
export function maskedSecret() {
  return h("span.masked", { role: "img", "aria-label": "Hidden secret" }, "••••••••");
}

/**
 * Renders the beginning of a value, or the number of a directory's children.
 * @param {Omit<KeyNode, "key">} node
 */
export function valuePreview(node) {
  if (node.unreadable) return h("span.muted", "no permission");
  if (node.queue) return h("span.muted", "queue");
  if (node.dir) return node.count !== undefined && h("span.muted", formatCount(node.count, "key"));
  if (node.secret) return maskedSecret();
  if (node.base64 !== undefined) return h("code.muted", toHex(bytesOf(node).slice(0, HEX_BYTES_PER_LINE)));
  if (!node.value) return h("span.muted", "empty");
  return h("code", exactText(node.value), node.cut && "…");
}

/**
 * Renders a whole value, with buttons that switch between the formats in which it can be shown.
 * @param {KeyNode} node
 * @param {(node: KeyNode, text: string) => Child} [colour] Renders text in colour, once that code is loaded.
 */
export function valueCard(node, colour) {
  const { key, value } = node;
  const json = cached(`json ${key}`, [value], () => (value && isJson(value) ? indentJson(value) : ""));

  /** @type {string[]} */
  const formats = [];
  if (json) formats.push("JSON");
  if (value !== undefined) formats.push("Text");
  formats.push("Hex");

  // The value can change while it is on the screen, so the chosen format may no longer be available.
  const state = remember(`value ${key}`, () => ({ format: formats[0] }));
  const format = formats.includes(state.format) ? state.format : formats[0];
  const formatButtons = formats.map((choice) => {
    const onclick = () => setState(state, { format: choice });
    return h("button", { "aria-pressed": choice === format, onclick }, choice);
  });

  const content = cached(`content ${key}`, [value, node.base64, format], () => {
    if (format === "Hex") return bytesOf(node);
    return format === "JSON" ? json : (value ?? "");
  });
  const pageSize = format === "Hex" ? HEX_BYTES_PER_PAGE : CHARACTERS_PER_PAGE;
  const { offset, buttons } = paginate(`${format} ${key}`, content.length, pageSize);

  const page = cached(`visible ${key}`, [content, format, offset, colour], () => {
    if (typeof content !== "string") return h("pre.hex", { tabindex: 0 }, hexDump(content, offset));

    const text = pageOfText(content, offset);
    return h("pre", { dir: "ltr" }, colour ? colour(node, text) : markInvisible(text, "\n\t"));
  });

  // The clipboard receives the whole value as it is stored, and not the indented page on the screen.
  const copy = format === "Hex"
    ? copyButton("the value as hex", () => toHex(bytesOf(node)))
    : copyButton("the value", () => value ?? "");

  const size = h("span.muted", formatSize(node.size ?? 0));
  return h("div.card.value",
    h("header", h("div.choice.grow", formatButtons), buttons, size, copy),
    content.length > 0 ? page : h("p.muted", "The value is empty."),
  );
}

/**
 * Returns the page of `text` that starts at `offset`.
 * @param {string} text
 * @param {number} offset
 */
function pageOfText(text, offset) {
  return text.slice(characterBoundary(text, offset), characterBoundary(text, offset + CHARACTERS_PER_PAGE));
}

/**
 * Returns `position`, or the next position if cutting `text` there would split a surrogate pair.
 * @param {string} text
 * @param {number} position
 */
function characterBoundary(text, position) {
  const splitsPair = (text.codePointAt(position - 1) ?? 0) > 0xffff;
  return splitsPair ? position + 1 : position;
}

/**
 * Renders the page of `bytes` that starts at `offset`, in three columns: position, hex and ASCII.
 * @param {Uint8Array} bytes
 * @param {number} offset
 */
function hexDump(bytes, offset) {
  const end = Math.min(bytes.length, offset + HEX_BYTES_PER_PAGE);

  const lines = [];
  for (let start = offset; start < end; start += HEX_BYTES_PER_LINE) {
    const line = bytes.subarray(start, start + HEX_BYTES_PER_LINE);
    const position = start.toString(16).padStart(6, "0");
    const hex = toHex(line).padEnd(HEX_LINE_WIDTH);
    const ascii = String.fromCharCode(...line).replace(/[^ -~]/g, "·");
    lines.push([h("span.muted", position), `  ${hex}  `, h("span.muted", ascii), "\n"]);
  }
  return lines;
}

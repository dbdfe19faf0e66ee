// A value: as a line in a list, or whole, as text, indented JSON or hex.

import { bytesOf, cached, change, count, h, indent, isJson, remember, size, toHex } from "../lib/index.js";
import { pages } from "./controls.js";
import { exact, marked } from "./text.js";

/** Characters and bytes on one page. A browser takes seconds to lay out a value of megabytes. */
const TEXT_PAGE = 20_000;
const HEX_PAGE = 1024;

export const masked = () => h("span.masked", { role: "img", "aria-label": "Hidden secret" }, "••••••••");

/** The start of a value, or the size of a directory. @param {Omit<KeyNode, "key">} node */
export function preview(node) {
  if (node.dir) return node.count !== undefined && h("span.muted", count(node.count, "key"));
  if (node.secret) return masked();
  if (node.base64 !== undefined) return h("code.muted", toHex(bytesOf(node).slice(0, 16)));
  return node.value ? h("code", exact(node.value), node.cut && "…") : h("span.muted", "empty");
}

/** The whole value, with a choice of forms. @param {KeyNode} node */
export function valueView(node) {
  const { key, value } = node;
  const json = cached(`json ${key}`, [value], () => value && isJson(value) && indent(value));
  const forms = [json && "JSON", value !== undefined && "Text", "Hex"].filter((form) => form);
  const state = remember(`value ${key}`, () => ({ form: forms[0] }));
  const form = forms.includes(state.form) ? state.form : forms[0];
  const whole = cached(`whole ${key}`, [value, node.base64, form], () =>
    form === "Hex" ? bytesOf(node) : (form === "JSON" && json) || value || "");
  const { offset, buttons } = pages(`${form} ${key}`, whole.length, form === "Hex" ? HEX_PAGE : TEXT_PAGE);
  const content = cached(`content ${key}`, [whole, form, offset], () => {
    if (typeof whole !== "string") return h("pre.hex", { tabindex: 0 }, hexDump(whole, offset));
    const part = pageOf(whole, offset);
    return h("pre", { dir: "ltr" }, form === "JSON" ? coloured(part) : marked(part, "\n\t"));
  });
  const choices = forms.map((other) =>
    h("button", { "aria-pressed": other === form, onclick: () => change(state, { form: other }) }, other));
  return h("div.card.value",
    h("header", h("div.choice.grow", choices), buttons, h("span.muted", size(node.size ?? 0))),
    whole.length > 0 ? content : h("p.muted", "The value is empty."));
}

/** Cuts a page out of `text`, but no character in two. @param {string} text @param {number} offset */
function pageOf(text, offset) {
  const edge = (/** @type {number} */ at) => ((text.codePointAt(at - 1) ?? 0) > 0xffff ? at + 1 : at);
  return text.slice(edge(offset), edge(offset + TEXT_PAGE));
}

/** Colours the names and strings of indented JSON. @param {string} json */
const coloured = (json) =>
  json.split(/("[^"\\\n]*(?:\\.[^"\\\n]*)*")/).map((part, i, parts) =>
    i % 2 === 0 ? marked(part, "\n") : h(parts[i + 1][0] === ":" ? "bdi.name" : "bdi.string", marked(part)));

/** @param {Uint8Array} bytes @param {number} offset */
function hexDump(bytes, offset) {
  const lines = [];
  for (let at = offset; at < Math.min(bytes.length, offset + HEX_PAGE); at += 16) {
    const line = bytes.subarray(at, at + 16);
    const letters = String.fromCharCode(...line).replace(/[^ -~]/g, "·");
    const position = h("span.muted", at.toString(16).padStart(6, "0"));
    lines.push(position, `  ${toHex(line).padEnd(47)}  `, h("span.muted", letters), "\n");
  }
  return lines;
}

// Finds the first syntax error in YAML. It follows the structure of the text, but builds no values.
//
// Parsers disagree about the corner cases of YAML. A false positive would teach users to ignore the warning,
// so this check accepts what either YAML 1.2 or the common parsers accept, such as an unindented line in
// brackets.

import { Scanner } from "./scanner.js";

/**
 * A scalar, an alias, or a collection in brackets. Only the text after it shows whether it is a key.
 * @typedef {object} InlineNode
 * @property {"empty" | "plain" | "quoted" | "other"} kind
 * @property {number} start
 * @property {string} source Its text, without anchor and tag.
 */

const BLANKS = /[ \t]+/y;
const SPACES = / +/y;
const COMMENT = /#[^\n]*/y;
const LINE_END = /[ \t]*(?:#|\n|$)/y;
const REST_OF_LINE = /[^\n]*\n?/y;

const DIRECTIVE = /(?<![^\n])%[^\n]*/y;
const DOCUMENT_MARKER = /(?<![^\n])(?:---|\.\.\.)(?![^ \t\n])/y;

// These three characters have their special meaning only before white space.
const DASH = /-(?![^ \t\n])/y;
const QUESTION_MARK = /\?(?![^ \t\n])/y;
const COLON = /[ \t]*:(?![^ \t\n])/y;

const ANCHOR = /&[^ \t\n,[\]{}]+/y;
const ALIAS = /\*[^ \t\n,[\]{}]+/y;
const TAG = /!(?:<[^>\s]*>|[^ \t\n,[\]{}]*)/y;
const BLOCK_HEADER = /[|>](?:[1-9][+-]?|[+-][1-9]?)?/y;

/** Matches what an unquoted ("plain") scalar must not start with. */
const RESERVED_START = /[,\]}%@`|>&*!]|[-?](?![^ \t\n])/y;

// One line of a plain scalar ends before ": " or " #". In brackets, it also ends before a comma or bracket.
const PLAIN = /(?:[ \t]*(?:[^ \t\n:#]|:(?=[^ \t\n]))[^ \t\n:]*)+/y;
const PLAIN_IN_BRACKETS = /(?:[ \t]*(?:[^ \t\n:#,[\]{}]|:(?=[^ \t\n,[\]{}]))[^ \t\n:,[\]{}]*)+/y;

const SINGLE_QUOTED_PART = /[^'\n]+|''|\n/y;
const DOUBLE_QUOTED_PART =
  /[^"\\\n]+|\n|\\(?:[0abtnvfreNLP_ "/\\\t\n]|x\p{AHex}{2}|u\p{AHex}{4}|U\p{AHex}{8})/uy;

/** Matches a key as programs spell it. In prose, such as "Note: closed today", it starts with a capital. */
const SETTING_NAME = /^(?:[a-z_][\w./-]*|[A-Z\d]+_\w+)$/;

const BAD_INDENTATION = "The indentation of this line does not match the lines above.";
const TAB_INDENTATION = "This line is indented with a tab. YAML requires spaces.";
const UNCLOSED_QUOTE = "This quote is not closed.";

/**
 * Checks a text. Most prose is valid YAML too, so `isStructured` tells whether it looks like configuration.
 * @param {string} text
 */
export function checkYaml(text) {
  // A byte order mark is not a part of the first line's indentation.
  const scanner = new YamlScanner(text.replace(/^\ufeff/, "\n"));
  const problem = scanner.check(() => scanner.readDocuments());
  return { problem, isStructured: scanner.signsOfStructure >= 2 };
}

class YamlScanner extends Scanner {
  // These describe the last line that `skipSpace` has entered. `indent` counts only its leading spaces.
  lineStart = 0;
  contentStart = 0;
  indent = 0;

  /** Counts the keys that look like settings or are nested, and the collections below other ones. */
  signsOfStructure = 0;

  /** @type {Set<string>} */
  anchors = new Set();

  readDocuments() {
    this.enterLine();
    this.skipSpace();

    while (!this.isAtEnd()) {
      while (this.take(DIRECTIVE)) this.skipSpace();
      this.take(DOCUMENT_MARKER);
      this.skipSpace();
      if (this.isAt(DIRECTIVE)) continue;

      this.anchors.clear();
      this.readBlock(-1);
      if (!this.isAtDocumentEnd()) this.fail(BAD_INDENTATION);
    }
  }

  isAtDocumentEnd() {
    return this.isAtEnd() || this.isAt(DOCUMENT_MARKER);
  }

  /** Moves from the start of a line to its content. */
  enterLine() {
    this.lineStart = this.offset;
    this.indent = this.take(SPACES).length;
    this.take(BLANKS);
    this.contentStart = this.offset;
  }

  /** Skips white space, line breaks and comments. Returns whether there was a comment. */
  skipSpace() {
    let hasComment = false;
    this.take(BLANKS);
    while (true) {
      if (this.take(COMMENT)) hasComment = true;
      if (!this.take("\n")) return hasComment;
      this.enterLine();
    }
  }

  rejectTabs() {
    const afterSpaces = this.lineStart + this.indent;
    if (this.text[afterSpaces] === "\t") this.fail(TAB_INDENTATION, afterSpaces);
  }

  /**
   * Reads any value outside of brackets, which may be empty. Stops at the content of the line after it.
   * @param {number} parentIndent The column of the key or dash to which the value belongs.
   * @param {"key" | "dash" | "explicit"} [after] What precedes it. "explicit" is a leading `?` or `:`.
   */
  readBlock(parentIndent, after) {
    while (true) {
      this.skipSpace();
      if (this.isAtDocumentEnd()) return;

      // A value must be indented more than its parent, except that a list may start directly below its key.
      const startsLine = this.offset === this.contentStart;
      const isListBelowKey = after !== "dash" && this.indent === parentIndent && this.isAt(DASH);
      if (startsLine && this.indent <= parentIndent && !isListBelowKey) return;

      const column = this.offset - this.lineStart;
      const mayStartCollection = startsLine || after === "dash" || after === "explicit";
      if (mayStartCollection && this.isAt(DASH)) return this.nested(() => this.readList(column));
      if (mayStartCollection && this.isAt(QUESTION_MARK)) return this.nested(() => this.readMap(column));

      // An anchor or tag at the end of a line belongs to the value on the next lines.
      this.readProperties();
      if (this.isAt(LINE_END)) continue;
      if (this.isAt(BLOCK_HEADER)) return this.readBlockScalar(parentIndent);

      const node = this.readInline(PLAIN);
      if (!this.isAt(COLON) || node.source.includes("\n")) return this.finishValue(node, parentIndent);

      if (!mayStartCollection) this.fail("A value that contains a colon and a space needs quotes.");
      return this.nested(() => this.readMap(column, node));
    }
  }

  /**
   * Whether the current line can continue a collection whose entries start at `column`.
   * @param {number} column
   */
  continuesAt(column) {
    if (this.isAtDocumentEnd()) return false;

    this.rejectTabs();
    if (this.indent > column) this.fail(BAD_INDENTATION);
    return this.indent === column;
  }

  /** @param {number} column */
  readList(column) {
    this.rejectTabs();
    // A list below a heading is common in prose, so a list only counts after another sign.
    if (this.signsOfStructure > 0) this.signsOfStructure += 1;

    do {
      this.take(DASH);
      this.readBlock(column, "dash");
    } while (this.continuesAt(column) && this.isAt(DASH));
  }

  /**
   * @param {number} column
   * @param {InlineNode} [firstKey] The first key, if the caller has already read it.
   */
  readMap(column, firstKey) {
    this.rejectTabs();

    const keys = new Set();
    this.readMapEntry(column, keys, firstKey);
    while (this.continuesAt(column)) this.readMapEntry(column, keys);
  }

  /**
   * @param {number} column
   * @param {Set<string>} keys
   * @param {InlineNode} [key]
   */
  readMapEntry(column, keys, key) {
    if (!key) {
      if (this.take(QUESTION_MARK) || this.take(COLON)) return this.readBlock(column, "explicit");
      if (this.isAt(DASH)) this.fail("This list item is among the keys of a map. Check its indentation.");

      this.readProperties();
      key = this.readInline(PLAIN);
    }

    if (key.source.includes("\n") || !this.take(COLON)) {
      this.fail("Expected a key, followed by a colon and a space.", key.start);
    }
    this.recordMapKey(keys, key);

    const isNestedWord = this.depth > 1 && /^\w+$/.test(key.source);
    if (isNestedWord || SETTING_NAME.test(key.source)) this.signsOfStructure += 1;
    return this.readBlock(column, "key");
  }

  /**
   * @param {Set<string>} keys
   * @param {InlineNode} key
   */
  recordMapKey(keys, { kind, source, start }) {
    // The key `<<` merges another map into this one, and parsers allow it several times.
    if (kind === "plain" && source !== "<<") this.recordKey(keys, source, start);

    if (kind === "quoted") {
      // `"a"` and `a` are the same key, but the string `"1"` differs from the number `1`.
      const content = source.slice(1, -1);
      const needsQuotes = /^(?:[-+.\d]+|true|false|null|~)$/i.test(content);
      this.recordKey(keys, needsQuotes ? `"${content}"` : content, start);
    }
  }

  /**
   * Checks what follows a node that has turned out to be a value.
   * @param {InlineNode} node
   * @param {number} parentIndent
   */
  finishValue(node, parentIndent) {
    if (!this.isAt(LINE_END)) {
      // If a closing quote is missing, the string runs on to the opening quote of a later value.
      if (node.kind === "quoted" && node.source.includes("\n")) this.fail(UNCLOSED_QUOTE, node.start);
      this.fail("There is more text after the end of the value. Check its quotes and brackets.");
    }

    // A plain scalar continues on the lines that are indented more than its parent, up to a comment.
    while (true) {
      const hasComment = this.skipSpace();
      const isIndented = !this.isAtDocumentEnd() && this.indent > parentIndent;
      if (node.kind !== "plain" || hasComment || !isIndented) return;

      this.take(PLAIN);
      if (this.isAt(COLON)) {
        this.rejectTabs();
        this.fail("This key is indented too far, or the line above lacks “: ”.", this.contentStart);
      }
    }
  }

  /**
   * Reads `|` or `>`, and the indented text below it.
   * @param {number} parentIndent
   */
  readBlockScalar(parentIndent) {
    const digit = /\d/.exec(this.take(BLOCK_HEADER));
    if (!this.isAt(LINE_END)) this.fail("Text after “|” or “>” must start on the next line, or be quoted.");

    // Unless the header states the indentation, the first line with text determines it.
    let textIndent = digit ? parentIndent + Number(digit[0]) : undefined;
    while (this.take(REST_OF_LINE)) {
      this.enterLine();
      if (this.isAt("\n")) continue;

      textIndent ??= Math.max(this.indent, parentIndent + 1);
      if (this.indent < textIndent || this.isAtDocumentEnd()) break;
    }
    this.skipSpace();
  }

  /** Reads the anchor and the tag of a node, in either order. Returns whether there was one. */
  readProperties() {
    const start = this.offset;
    while (true) {
      const property = this.take(ANCHOR) || this.take(TAG);
      if (!property) return this.offset > start;

      if (property.startsWith("&")) this.anchors.add(property.slice(1));
      this.take(BLANKS);
    }
  }

  /**
   * Reads a node. Of a plain scalar, it reads only the first line.
   * @param {RegExp} plainPattern
   * @returns {InlineNode}
   */
  readInline(plainPattern) {
    const start = this.offset;

    /** @type {InlineNode["kind"]} */
    let kind = "other";
    if (this.isAt("[") || this.isAt("{")) {
      this.nested(() => this.readBrackets());
    } else if (this.isAt('"') || this.isAt("'")) {
      this.readQuoted();
      kind = "quoted";
    } else if (this.isAt(ALIAS)) {
      this.readAlias();
    } else if (this.isAt(RESERVED_START)) {
      this.fail("A value that starts with this character needs quotes.");
    } else {
      kind = this.take(plainPattern) ? "plain" : "empty";
    }
    return { kind, start, source: this.text.slice(start, this.offset) };
  }

  readAlias() {
    const start = this.offset;
    const name = this.take(ALIAS).slice(1);
    if (this.anchors.has(name)) return;

    // In `*name: value`, most parsers do not take the colon for a part of the name.
    if (!name.endsWith(":") || !this.anchors.has(name.slice(0, -1))) {
      this.fail("No anchor has this name. Text that starts with “*” needs quotes.", start);
    }
    this.offset -= 1;
  }

  readQuoted() {
    const start = this.offset;
    const quote = this.text[start];
    this.offset += 1;

    while (!this.isAtDocumentEnd()) {
      if (this.take(quote === "'" ? SINGLE_QUOTED_PART : DOUBLE_QUOTED_PART)) continue;
      if (this.take(quote)) return;
      this.fail("This escape is unknown. Write a backslash as \\\\, or use single quotes.");
    }
    this.fail(UNCLOSED_QUOTE, start);
  }

  /** Reads a list such as `[a, b]`, or a map such as `{a: 1}`. */
  readBrackets() {
    const start = this.offset;
    const closing = this.isAt("[") ? "]" : "}";
    const keys = new Set();
    this.offset += 1;
    this.skipSpace();

    while (!this.take(closing)) {
      if (this.isAt(",")) this.fail("Expected a value before this comma.");

      const isExplicit = this.take(QUESTION_MARK);
      const key = this.readInBrackets();
      if (key && closing === "}") this.recordMapKey(keys, key);

      // In a list, a key must be on the same line as its colon.
      const mayBeKey = closing === "}" || isExplicit || !key || key.start >= this.lineStart;
      if (mayBeKey && this.take(":")) this.readInBrackets();

      if (!this.isAt(closing) && !this.take(",")) {
        this.fail("This bracket is not closed, or a comma is missing between its items.", start);
      }
      this.skipSpace();
    }
  }

  /** Reads a key or value in brackets, and the white space around it. Returns nothing if it is empty. */
  readInBrackets() {
    do {
      this.skipSpace();
    } while (this.readProperties());
    if (this.isAtDocumentEnd() || this.isAt(/[,\]}]/y)) return undefined;

    const node = this.readInline(PLAIN_IN_BRACKETS);
    while (true) {
      const hasComment = this.skipSpace();
      if (node.kind !== "plain" || hasComment || this.isAtDocumentEnd()) return node;

      const nextLine = this.take(PLAIN_IN_BRACKETS);
      if (!nextLine) return node;
      node.source += ` ${nextLine}`;
    }
  }
}

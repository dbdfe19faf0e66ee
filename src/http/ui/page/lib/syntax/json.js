// Finds the first syntax error in JSON. `JSON.parse` is not enough for that: it accepts duplicate keys, and
// its messages differ between browsers, often lack a position, and quote the text.

import { Scanner } from "./scanner.js";

const SPACE = /[ \t\n]+/y;
const LITERAL = /(?:true|false|null|-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][+-]?\d+)?)(?![\w.])/y;

/** Matches an escape sequence, or characters other than a quote, a backslash and control characters. */
const STRING_PART = /[ !#-[\]-\uffff]+|\\(?:["\\/bfnrt]|u[\da-fA-F]{4})/y;

/** @param {string} text */
export function checkJson(text) {
  const scanner = new JsonScanner(text);
  return scanner.check(() => {
    scanner.readValue();
    if (!scanner.isAtEnd()) scanner.fail("There is more text after the end of the JSON.");
  });
}

class JsonScanner extends Scanner {
  /** Reads a value, and the white space around it. */
  readValue() {
    this.take(SPACE);
    if (this.isAt("{")) {
      const keys = new Set();
      this.nested(() => this.readItems("}", () => this.readField(keys)));
    } else if (this.isAt("[")) {
      this.nested(() => this.readItems("]", () => this.readValue()));
    } else if (this.isAt('"')) {
      this.readString();
    } else if (!this.take(LITERAL)) {
      this.fail("Expected a value, such as a number or a string in double quotes.");
    }
    this.take(SPACE);
  }

  /**
   * Reads an object or array, starting at its opening bracket.
   * @param {string} closing
   * @param {() => void} readItem
   */
  readItems(closing, readItem) {
    const start = this.offset;
    this.offset += 1;
    this.take(SPACE);

    while (!this.take(closing)) {
      if (this.isAtEnd()) this.fail("This bracket is never closed.", start);
      readItem();
      if (this.isAt(closing) || this.isAtEnd()) continue;

      const comma = this.offset;
      if (!this.take(",")) this.fail(`Expected a comma or “${closing}” before this.`);
      this.take(SPACE);
      if (this.isAt(closing)) this.fail("JSON allows no comma after the last item.", comma);
    }
  }

  /** @param {Set<string>} keys The earlier keys of the same object. */
  readField(keys) {
    const start = this.offset;
    if (!this.isAt('"')) this.fail("Expected a key in double quotes.");
    this.readString();
    this.recordKey(keys, JSON.parse(this.text.slice(start, this.offset)), start);

    this.take(SPACE);
    if (!this.take(":")) this.fail("Expected a colon after the key.");
    this.readValue();
  }

  readString() {
    const start = this.offset;
    this.offset += 1;

    while (!this.take('"')) {
      if (this.take(STRING_PART)) continue;

      if (this.isAtEnd() || this.isAt("\n")) this.fail("This quote is not closed in its line.", start);
      if (this.isAt("\\")) this.fail("This escape is unknown. Write a backslash as \\\\.");
      this.fail("A tab or control character in a string must be escaped.");
    }
  }
}

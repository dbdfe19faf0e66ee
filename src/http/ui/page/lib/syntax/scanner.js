// Moves through a text, and records the first syntax error. The checks of JSON and YAML are built on it.

/**
 * A syntax error in a text. Its `reason` never quotes the text, because the text may be a secret.
 * @typedef {object} SyntaxProblem
 * @property {number} offset
 * @property {string} reason
 * @property {boolean} [isDuplicate] The only error is a repeated key, which many parsers accept.
 */

/** A check gives up without a result at this depth of nesting, so that it cannot overflow the stack. */
const DEPTH_MAX = 200;

/** Thrown to end a check early. */
class ScanStopped extends Error {}

export class Scanner {
  offset = 0;
  depth = 0;

  /** @type {SyntaxProblem | undefined} */
  problem;

  /** @param {string} text Its lines must end with LF. */
  constructor(text) {
    this.text = text;
  }

  /**
   * Calls `read`, and returns the syntax error that it has found, if any.
   * @param {() => void} read
   */
  check(read) {
    try {
      read();
    } catch (error) {
      // A regular expression throws a `RangeError` if a line of many megabytes exhausts its stack.
      if (!(error instanceof ScanStopped || error instanceof RangeError)) throw error;
    }
    return this.problem;
  }

  isAtEnd() {
    return this.offset >= this.text.length;
  }

  /**
   * Whether the text continues with `pattern`.
   * @param {string | RegExp} pattern A regular expression must have the flag `y`.
   */
  isAt(pattern) {
    if (typeof pattern === "string") return this.text.startsWith(pattern, this.offset);

    pattern.lastIndex = this.offset;
    return pattern.test(this.text);
  }

  /**
   * If the text continues with `pattern`, moves past it and returns the match. Otherwise returns "".
   * @param {string | RegExp} pattern
   */
  take(pattern) {
    if (!this.isAt(pattern)) return "";

    const start = this.offset;
    this.offset = typeof pattern === "string" ? start + pattern.length : pattern.lastIndex;
    return this.text.slice(start, this.offset);
  }

  /**
   * Calls `read` for the content of a list or map.
   * @param {() => void} read
   */
  nested(read) {
    if (this.depth === DEPTH_MAX) throw new ScanStopped();

    this.depth += 1;
    read();
    this.depth -= 1;
  }

  /**
   * Adds a key to those of one map. The check continues after a duplicate, because a later error that no
   * parser accepts is more important.
   * @param {Set<string>} keys
   * @param {string} key
   * @param {number} offset
   */
  recordKey(keys, key, offset) {
    if (keys.has(key)) this.problem ??= { offset, reason: "This key appears twice.", isDuplicate: true };
    keys.add(key);
  }

  /**
   * @param {string} reason
   * @returns {never}
   */
  fail(reason, offset = this.offset) {
    this.problem = { offset, reason };
    throw new ScanStopped();
  }
}

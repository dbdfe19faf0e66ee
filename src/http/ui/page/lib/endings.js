// Keeps mixed line endings through an edit, although a `<textarea>` turns all of them into LF.

import { diffLines } from "./diff.js";

const LINE_ENDING = /\r\n|\r|\n/g;

/**
 * Gives each line of `edited` the ending that it has in `original`. A changed line gets the ending of the
 * line that it replaces, and a new line that of the line above.
 *
 * The result depends only on these two texts, so undoing an edit also restores the endings.
 * @param {string} original
 * @param {string} edited Its lines end with LF.
 */
export function restoreLineEndings(original, edited) {
  const oldEndings = original.match(LINE_ENDING) ?? [];

  const output = [];
  let ending = oldEndings[0] ?? "\n";
  // The old lines from `nextReplaced` up to `nextOld` were removed, and can pass their endings on.
  let nextReplaced = 0;
  let nextOld = 0;
  for (const { kind, text } of diffLines(original.split(LINE_ENDING), edited.split("\n"))) {
    if (kind === "same") nextReplaced = nextOld;
    if (kind !== "added") nextOld += 1;
    if (kind === "removed") continue;

    if (nextReplaced < nextOld) {
      ending = oldEndings[nextReplaced] ?? ending;
      nextReplaced += 1;
    }

    // An LF directly after a CR would merge with it, and the empty line between them would be lost.
    if (text === "" && ending === "\n" && output.at(-1) === "\r") ending = "\r";
    output.push(text, ending);
  }

  // The last line has no ending.
  return output.slice(0, -1).join("");
}

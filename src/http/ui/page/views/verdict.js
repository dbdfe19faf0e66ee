// Writes an edit, and shows whether the replicas have applied it to their settings.
//
// A mirror can check an edit only after it has been stored, so a dry run cannot know its answer. After each
// write of settings, the page therefore asks for the verdict of the replicas, and takes a refused edit back.

import {
  CODE, asApiError, call, change, count, h, href, number, path, refreshAll, whole, write,
} from "../lib/index.js";
import { Mistake, button, inline, keyText, notice, plain } from "../parts/index.js";

/**
 * The problem with the last edit. Unlike a toast, it stays until the user dismisses it or writes again.
 * @type {{problem?: {tone: "warn" | "bad", title: string, lines: Child[], directory: string}}}
 */
const banner = {};

/** An edit that the replicas have refused. The message says whether it was taken back. */
export class Refused extends Mistake {
  /**
   * @param {string} message
   * @param {Written} [restored] If the edit was taken back: its changes, followed by those of the revert.
   */
  constructor(message, restored) {
    super(message);
    this.restored = restored;
  }
}

export function verdictBanner() {
  if (!banner.problem) return false;
  const { tone, title, lines, directory } = banner.problem;
  const history = h("a", { href: href("history", directory) }, "See or revert it in the history.");
  const dismiss = button("Dismiss", () => change(banner, { problem: undefined }));
  return notice(tone, title, [lines.map((line) => [line, " "]), tone === "warn" && history], dismiss);
}

/**
 * Sends a write, and waits for the verdict if it has changed settings. Returns a sentence for the toast, such
 * as "Applied by 40 of 40 replicas.", or an empty text. Throws `Refused` if guards of replicas refuse it.
 * @param {string} target @param {string} method @param {object} [body]
 */
export async function writeAndVerify(target, method, body) {
  const { result, verdictPath } = await write(target, method, body);
  change(banner, { problem: undefined });
  if (!verdictPath) return "";

  /** @type {Verdict[]} */
  let verdicts;
  try {
    verdicts = (await call(verdictPath)).verdicts;
  } catch (caught) {
    // The write has succeeded, so this must not look like a failure that the user should retry.
    const error = asApiError(caught);
    if (error.code !== CODE.denied) {
      const title = "The edit is stored, but it is unknown whether the replicas have applied it.";
      const lines = [[inline(error.message), "."]];
      change(banner, { problem: { tone: "warn", title, lines, directory: "/" } });
    }
    return "";
  }

  const refused = verdicts.find((verdict) => verdict.take_back);
  if (refused) throw await takeBack(refused, result.changes ?? []);

  const doubtful = verdicts.filter((verdict) => warnings(verdict).length > 0);
  if (doubtful.length > 0) {
    const title = "The edit is stored, but needs your attention.";
    const directory = doubtful.length === 1 ? doubtful[0].directory : "/";
    change(banner, { problem: { tone: "warn", title, lines: doubtful.flatMap(warnings), directory } });
  }
  const applied = verdicts.reduce((sum, verdict) => sum + verdict.applied, 0);
  const all = verdicts.reduce((sum, verdict) => sum + total(verdict), 0);
  return all > 0 ? `Applied by ${number(applied)} of ${count(all, "replica")}.` : "";
}

/**
 * Reverts a refused edit, unless another edit has followed it. Returns the error for the dialog.
 * @param {Verdict} verdict @param {Change[]} edited
 */
async function takeBack(verdict, edited) {
  const { directory, index, previous } = verdict;
  // The note leaves out the replicas' reason, because that can quote a value.
  const note = `Take back edit ${index}, which replicas refuse`;
  const target = path("revert", whole(directory), { index: previous, unchanged_since: index, note });

  let outcome = "It was not taken back, because a revert leaves keys with a renewed TTL alone.";
  let restored;
  try {
    const { result, verdictPath } = await write(target, "POST");
    if (result.changes.length > 0) {
      outcome = "It was taken back.";
      restored = { index: result.index, changes: [...edited, ...result.changes] };
    }
    // The next edit can be taken back only if the replicas have applied this revert, so wait for them.
    if (verdictPath) await call(verdictPath).catch(() => undefined);
  } catch (error) {
    outcome = whyNotTakenBack(asApiError(error));
  }

  // The banner repeats the message of the dialog, because the user may have closed that while waiting.
  const title = `${share(verdict.refusing, verdict)} refused the edit. ${outcome}`;
  const lines = verdict.refusals.map(({ key, reason }) => plain(`${key}: ${reason}.`));
  change(banner, { problem: { tone: "bad", title, lines, directory } });
  refreshAll();
  return new Refused([title, ...lines].join(" "), restored);
}

/** @param {ApiError} error */
function whyNotTakenBack(error) {
  if (error.isTemporary) return "It may or may not have been taken back: see the history.";
  if (error.code === CODE.changed) return "It was not taken back, because another edit has followed it.";
  return `It was not taken back: ${plain(error.message)}.`;
}

/** Returns a sentence for each thing that keeps the edit from having its effect. @param {Verdict} verdict */
function warnings(verdict) {
  const directory = keyText(verdict.directory);
  /** @type {Child[]} */
  const lines = [];
  if (total(verdict) === 0) {
    lines.push(["No replica of ", directory, " is running, so nothing has checked the edit."]);
  }
  if (verdict.is_superseded && total(verdict) > 0) {
    lines.push("Another edit has followed at once, so the replicas may have read only the newer content.");
  }
  if (verdict.refusing > 0) {
    lines.push(`It is not active on ${share(verdict.refusing, verdict)}.`);
  }
  for (const { key, reason, is_older: isOlder } of verdict.refusals) {
    // A failed check names the directory and no key, so either edit may be its cause.
    const cause = key === verdict.directory
      ? " The content before this edit was not active either."
      : " An earlier edit has caused this, so correct that first.";
    lines.push([keyText(key), ": ", inline(reason), ".", isOlder && cause]);
  }
  if (verdict.silent > 0) {
    lines.push(`There is no answer from ${share(verdict.silent, verdict)}.`);
  }
  for (const [key, nearest] of Object.entries(verdict.unknown)) {
    const hint = nearest !== null && [" Did you mean ", keyText(nearest), "?"];
    lines.push(["No replica knows ", keyText(key), ".", hint]);
  }
  for (const [key, replicas] of Object.entries(verdict.overridden)) {
    lines.push(["An environment variable overrides ", keyText(key), ` on ${share(replicas, verdict)}.`]);
  }
  for (const key of verdict.from_file) {
    lines.push([keyText(key), " now comes from a replica's file. To remove an item, write the whole list."]);
  }
  return lines;
}

/** @param {Verdict} verdict */
const total = ({ applied, refusing, silent }) => applied + refusing + silent;

/** Formats a part of the replicas, as in `3 of 40 replicas`. @param {number} part @param {Verdict} verdict */
const share = (part, verdict) => `${number(part)} of ${count(total(verdict), "replica")}`;

// The preview of a revert. The revert writes exactly what the preview shows, or nothing.

import { CODE, asApiError, call, change, count, h, isRelated, path, whole } from "../../lib/index.js";
import { Mistake, announce, inline, keyText, loaded, notice, openDialog } from "../../parts/index.js";
import { noteField } from "../saving.js";
import { Refused, writeAndVerify } from "../verdict.js";
import { changeList } from "./changes.js";

/** @typedef {{changes: Change[], others: number, since: number}} Preview */

/** Offers to restore `key` as it was before an edit. @param {string} key @param {Edit} edit */
export function previewRevert(key, { index, previous, changes: edited }) {
  /** @type {Loaded<Preview>} */
  const preview = {};

  async function load() {
    change(preview, { data: undefined, error: undefined });
    try {
      // The index is read first, so an edit during the dry run counts as a later one.
      const since = (await call(path("nodes", "/", { limit: 1 }))).index;
      const plan = await call(path("revert", whole(key), { index: previous, dry_run: true }), "POST");
      // An edit does not list the keys with a TTL that its transaction wrote. Their index tells.
      const isOwn = (/** @type {Change} */ { node, prevNode }) =>
        (prevNode && prevNode.modifiedIndex <= index) ||
        edited.some((it) => isRelated(it.node.key, node.key));
      const { own = [], other = [] } = Object.groupBy(plan.changes, (it) => (isOwn(it) ? "own" : "other"));
      change(preview, { data: { changes: [...other, ...own], others: other.length, since } });
    } catch (error) {
      change(preview, { error: asApiError(error) });
    }
  }

  /** @param {Record<string, string>} fields */
  async function submit({ note }) {
    const target = { index: previous, unchanged_since: preview.data?.since };
    const request = path("revert", whole(key), { ...target, note: note || `Revert edit ${index}` });
    let verdict;
    try {
      verdict = await writeAndVerify(request, "POST");
    } catch (error) {
      // The refused revert was an edit, too, so the preview's index is out of date.
      if (error instanceof Refused) await load();
      if (asApiError(error).code !== CODE.changed) throw error;
      await load();
      throw new Mistake("The keys changed meanwhile, so nothing was written. This is the new preview.");
    }
    announce("Reverted ", keyText(key), `. ${verdict}`.trim());
  }

  const show = (/** @type {Preview} */ { changes, others, since }) => [
    others > 0 ? notice("warn", `This also undoes later edits of ${count(others, "other key")}.`,
      "They are listed first. To keep them, revert each key in its own history.")
      : h("p", changes.length > 0 ? "This also undoes later edits of these keys." : "Nothing differs."),
    changeList(`revert ${since}`, key, changes, [since, previous]),
  ];
  openDialog(() => ({
    title: ["Revert ", keyText(key), ` to before edit ${index}`],
    body: preview.error
      ? notice("bad", "The revert is not possible.", inline(preview.error.message))
      : loaded(preview, show),
    footer: noteField(),
    action: "Revert",
    isBlocked: !preview.data?.changes.length,
    isDangerous: Boolean(preview.data?.others),
    isWide: true,
    submit,
  }));
  load();
}

// The dialog that previews and performs a revert. If a key changes after the preview was made, the server
// rejects the revert, so it never writes anything that the user has not seen.

import {
  ERROR_CODE, apiPath, asApiError, callApi, formatCount, h, keysOverlap, setState, subtreeKey,
} from "../../lib/index.js";
import {
  FormError, inlineText, keyText, notice, openDialog, reportSuccess, whenLoaded,
} from "../../parts/index.js";
import { noteField } from "../saving.js";
import { EditRefusedError, writeAndVerify } from "../verdict.js";
import { changeList } from "./changes.js";

/**
 * @typedef {object} RevertPreview
 * @property {Change[]} changes What the revert would write.
 * @property {number} unrelatedCount How many changes affect keys that the chosen edit did not touch. These
 *   come first in `changes`.
 * @property {number} index The store's index just before the preview was made.
 */

/**
 * Opens a dialog that restores `key`, and everything below it, to its state before `edit`.
 * @param {string} key
 * @param {Edit} edit
 */
export function openRevertDialog(key, edit) {
  /** @type {QueryResult<RevertPreview>} */
  const preview = {};

  async function reloadPreview() {
    setState(preview, { data: undefined, error: undefined });
    try {
      setState(preview, { data: await fetchPreview(key, edit) });
    } catch (error) {
      setState(preview, { error: asApiError(error) });
    }
  }

  /** @param {Record<string, string>} fields */
  async function submit({ note }) {
    const path = apiPath("revert", subtreeKey(key), {
      index: edit.previous,
      unchanged_since: preview.data?.index,
      note: note || `Revert edit ${edit.index}`,
    });

    let verdict;
    try {
      verdict = await writeAndVerify(path, "POST");
    } catch (error) {
      if (asApiError(error).code === ERROR_CODE.compareFailed) {
        await reloadPreview();
        throw new FormError("The keys have changed, so nothing was reverted. Check the new preview.");
      }
      // The replicas refuse a revert only after it was written, so the preview's index is now stale.
      if (error instanceof EditRefusedError) await reloadPreview();
      throw error;
    }
    reportSuccess("Reverted ", keyText(key), ".", verdict && ` ${verdict}`);
  }

  function body() {
    if (preview.error) {
      return notice("bad", "This edit cannot be reverted.", inlineText(preview.error.message));
    }
    return whenLoaded(preview, (data) => [
      previewSummary(data),
      changeList(`revert ${data.index}`, key, data.changes, { before: data.index, after: edit.previous }),
    ]);
  }

  openDialog(() => ({
    title: ["Revert ", keyText(key), ` to before edit ${edit.index}`],
    body: body(),
    footer: noteField(),
    submitLabel: "Revert",
    isBlocked: !preview.data?.changes.length,
    isDangerous: Boolean(preview.data?.unrelatedCount),
    isWide: true,
    submit,
  }));
  reloadPreview();
}

/**
 * Asks the server what a revert would change, without writing anything.
 * @param {string} key
 * @param {Edit} edit
 * @returns {Promise<RevertPreview>}
 */
async function fetchPreview(key, edit) {
  // Read the index before the dry run. If another client writes in between, the revert then fails instead
  // of undoing a write that the preview may not show.
  const { index } = await callApi(apiPath("nodes", "/", { limit: 1 }));
  const dryRunPath = apiPath("revert", subtreeKey(key), { index: edit.previous, dry_run: true });
  const plan = await callApi(dryRunPath, "POST");

  const related = [];
  const unrelated = [];
  for (const change of plan.changes) {
    if (undoesPartOf(edit, change)) {
      related.push(change);
    } else {
      unrelated.push(change);
    }
  }
  return { changes: [...unrelated, ...related], unrelatedCount: unrelated.length, index };
}

/**
 * Whether a change that the revert would make affects a key that `edit` has written.
 * @param {Edit} edit
 * @param {Change} change
 */
function undoesPartOf(edit, { node, prevNode }) {
  // The history omits keys with a TTL, even if the edit wrote them. But if a key needs reverting and was not
  // modified after the edit, the edit itself must have written it.
  if (prevNode && prevNode.modifiedIndex <= edit.index) return true;

  return edit.changes.some((edited) => keysOverlap(edited.node.key, node.key));
}

/** @param {RevertPreview} preview */
function previewSummary({ changes, unrelatedCount }) {
  if (unrelatedCount > 0) {
    return notice("warn", `This also undoes later edits of ${formatCount(unrelatedCount, "other key")}.`,
      "Those keys are listed first. To keep them, cancel and revert single keys from their own history.");
  }
  if (changes.length === 0) return h("p", "There is nothing to revert.");
  return h("p", "This also undoes any later edits of these keys.");
}

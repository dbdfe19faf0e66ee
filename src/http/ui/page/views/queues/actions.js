// The dialogs that cancel and retry tasks. Each says what will happen before anything is sent.

import { ERROR_CODE, apiPath, asApiError, callApi, formatCount, h } from "../../lib/index.js";
import { FormError, exactText, keyText, notice, openDialog, reportSuccess } from "../../parts/index.js";
import { outageReason } from "../cluster/health.js";

/**
 * @param {string} dir
 * @param {() => Task} current Returns the task as it was last seen.
 */
export function openCancelDialog(dir, current) {
  confirmChange(() => {
    const { id, worker, group } = current();
    return {
      title: ["Cancel the task ", exactText(id), "?"],
      body: [
        h("p", "The task and its content are removed from ", keyText(dir), ". No worker gets it again."),
        worker !== undefined && h("p",
          "The worker ", h("b", exactText(worker)), " is running it. That worker is notified and cannot ",
          "finish the task, but what it does outside the store is not undone."),
        group !== undefined && h("p.muted", "The next task of its group can then run."),
      ],
      submitLabel: "Cancel task",
      dismissLabel: "Keep task",
      isDangerous: true,
      async submit() {
        await change(dir, { cancel: id });
        reportSuccess("The task ", exactText(id), " was cancelled.");
      },
    };
  });
}

/**
 * @param {string} dir
 * @param {Task} task
 */
export function openRetryDialog(dir, { id, group }) {
  confirmChange(() => ({
    title: ["Retry the task ", exactText(id), "?"],
    body: [
      h("p", "The task becomes ready now, and its attempts start again at 0. A worker can run it at once."),
      group !== undefined && h("p.muted", "In its group, it runs before the tasks pushed after it."),
    ],
    submitLabel: "Retry task",
    async submit() {
      await change(dir, { retry: id });
      reportSuccess("The task ", exactText(id), " is ready.");
    },
  }));
}

/** @param {QueueCounts} queue */
export function openRetryFailedDialog({ key, failed }) {
  confirmChange(() => ({
    title: ["Retry all failed tasks of ", keyText(key), "?"],
    body: h("p",
      `${formatCount(failed, "failed task becomes", "failed tasks become")} ready now, as does any that `,
      "fails before you confirm. Their attempts start again at 0, and workers can run them at once."),
    submitLabel: "Retry all",
    async submit() {
      const { changed } = await change(key, { retry_failed: "true" });
      reportSuccess(`${formatCount(changed, "failed task is", "failed tasks are")} ready.`);
    },
  }));
}

/**
 * Opens a dialog that is blocked while the cluster cannot write.
 * @param {Parameters<typeof openDialog>[0]} describe
 */
function confirmChange(describe) {
  openDialog(() => {
    const form = describe();
    const outage = outageReason();
    const warning = outage && notice("bad", "The queue cannot be changed now.", outage);
    return { ...form, body: [warning, form.body], isBlocked: outage !== undefined };
  });
}

/**
 * @param {string} dir
 * @param {Record<string, string>} action
 * @returns {Promise<{changed: number}>}
 */
async function change(dir, action) {
  try {
    // An id is plain text, so it is not encoded like a key.
    return await callApi(`${apiPath("tasks", dir)}?${new URLSearchParams(action)}`, "POST");
  } catch (error) {
    const { code } = asApiError(error);
    if (code === ERROR_CODE.keyNotFound) throw new FormError("The task is finished or cancelled already.");
    if (code === ERROR_CODE.compareFailed) throw new FormError("The task is ready or running already.");
    throw error;
  }
}

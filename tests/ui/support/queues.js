// Writes the keys of a queue, as `spinney import` does, because no command pushes or claims tasks.

/**
 * @typedef {object} StoredTask
 * @property {string} id
 * @property {Record<string, string>} [fields] The field `token` is written as a secret.
 * @property {string} [group]
 * @property {number} [delayMs]
 * @property {string} [worker] Makes the task running.
 * @property {string} [reason] Makes the task failed.
 */

const numbered = (/** @type {number} */ number) => String(number).padStart(20, "0");
const escaped = (/** @type {string} */ name) => name.replace(/[%/]/g, encodeURIComponent);

/**
 * @param {import("./store.js").Client} store No other client may write meanwhile.
 * @param {string} dir
 * @param {StoredTask[]} tasks
 */
export async function createQueue(store, dir, tasks) {
  const parts = ["tasks", "order"].map((part) => ({ mkdir: `${dir}/${part}`, queue: true }));
  let { index } = await store.txn(parts);

  for (const { id, fields = { to: "ann@example.com" }, group = "", delayMs, worker, reason } of tasks) {
    // A claim is named after the index at which it is created, and its ticket is the next change.
    const name = numbered(index + 1);
    const claim = worker && { set: `${dir}/workers/${name}`, value: `exclusive 7\n${worker}` };

    let status = "waiting";
    if (worker) status = "claimed/7";
    if (reason) status = `failed/${reason}`;
    const due = delayMs ? Date.now() + delayMs : "";
    const ticket = [2, escaped(id), escaped(group), Date.now(), due, worker || reason ? 1 : 0, 0, 0, status];
    const values = Object.entries(fields).map(([field, value]) =>
      ({ set: `${dir}/tasks/${escaped(id)}/${field}`, value, secret: field === "token" }));

    const operations = [{ set: `${dir}/order/${name}`, value: ticket.join("/"), queue: true }, ...values];
    ({ index } = await store.txn(claim ? [claim, ...operations] : operations));
  }
}

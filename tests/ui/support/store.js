// A client of the HTTP API, with which a test prepares and inspects what the page shows.

import assert from "node:assert/strict";

/** @typedef {ReturnType<typeof client>} Client */

/**
 * @param {string} url
 * @param {string} [user] Name and password, as in `root:secret`.
 */
export function client(url, user) {
  const headers = user ? { authorization: `Basic ${Buffer.from(user).toString("base64")}` } : undefined;
  const encode = (/** @type {string} */ key) => key.split("/").map(encodeURIComponent).join("/");

  /**
   * @param {string} method
   * @param {string} path
   * @param {object} [body]
   */
  async function call(method, path, body) {
    const response = await fetch(`${url}/${path}`, { method, headers, body: JSON.stringify(body) });
    const text = await response.text();
    assert.ok(response.ok, `${method} ${path}: ${response.status} ${text}`);
    return text ? JSON.parse(text) : undefined;
  }

  /**
   * @param {object[]} operations
   * @param {string} [note]
   */
  const txn = (operations, note) => call("POST", "spinney/v1/txn?keys=stored", { operations, note });

  /**
   * Returns a node after a linearizable read, if it exists.
   * @param {string} key
   */
  async function node(key) {
    const response = await fetch(`${url}/v2/keys${encode(key)}?quorum=true`, { headers });
    assert.ok(response.ok || response.status === 404, `GET ${key}: ${response.status}`);
    return (await response.json()).node;
  }

  return {
    call,
    txn,
    node,
    /**
     * @param {string} key
     * @returns {Promise<string | undefined>}
     */
    get: async (key) => (await node(key))?.value,
    /**
     * Writes values in one transaction.
     * @param {Record<string, string>} values
     * @param {string} [note]
     */
    set: (values, note) => txn(Object.entries(values).map(([set, value]) => ({ set, value })), note),
    /** @param {string} key */
    remove: (key) => txn([{ remove: key, recursive: true }]),

    /**
     * Creates a user with the password `secret` and a role of its own.
     * @param {string} name
     * @param {string[]} read
     * @param {string[]} write
     */
    async addUser(name, read, write) {
      await call("PUT", `v2/auth/roles/${name}`, { role: name, permissions: { kv: { read, write } } });
      await call("PUT", `v2/auth/users/${name}`, { user: name, password: "secret", roles: [name] });
    },

    /** Enables authentication, with `root:secret` and a guest who may do nothing. */
    async enableAuth() {
      await call("PUT", "v2/auth/users/root", { user: "root", password: "secret" });
      await call("PUT", "v2/auth/roles/guest", { role: "guest" });
      await call("PUT", "v2/auth/enable");
    },
  };
}

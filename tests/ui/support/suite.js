// Starts the browser and the cluster that the tests of one file share. Each test uses its own keys and tabs.

import assert from "node:assert/strict";
import { after } from "node:test";
import { launch } from "./browser.js";
import { startCluster } from "./cluster.js";
import { client } from "./store.js";
import { openTab } from "./tab.js";

/** @param {Parameters<typeof startCluster>[0]} [options] */
export async function suite(options) {
  const [cluster, browser] = await Promise.all([startCluster(options), launch()]);
  after(() => Promise.all([browser.close(), cluster.stop()]));

  /**
   * Opens a view in a new tab, which is closed after the test. The test fails if `openTab` recorded a fault.
   * @param {import("node:test").TestContext} test
   * @param {string} route As in `keys/app`.
   * @param {{url?: string} & import("./tab.js").Options} options `url` selects another server.
   */
  async function open(test, route, { url = cluster.urls[0], ...options } = {}) {
    const { page, faults } = await openTab(browser, `${url}/ui/#/${route}`, options);
    test.after(async () => {
      await page.context().close();
      assert.deepEqual(faults, []);
    });
    return page;
  }

  // The client and the page use the same member, so the page reads what the client has written.
  return { cluster, open, store: client(cluster.urls[0]) };
}

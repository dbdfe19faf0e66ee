// Tests the login by a client certificate.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { request } from "playwright-core";
import { launch } from "./support/browser.js";
import { PROGRAM, eventually, freePort, start } from "./support/cluster.js";
import { button, edit, expectTexts, openTab, save, see } from "./support/tab.js";

const dir = mkdtempSync(join(tmpdir(), "spinney-certificates-"));
process.on("exit", () => rmSync(dir, { recursive: true, force: true, maxRetries: 5 }));

/**
 * Writes `NAME.crt` and `NAME.key`.
 * @param {string} name
 * @param {string[]} extensions Without any, the certificate is that of the CA.
 */
function createCertificate(name, ...extensions) {
  const key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", `${name}.key`];
  const signer = ["-CA", "ca.crt", "-CAkey", "ca.key", "-addext", "basicConstraints=CA:FALSE"];
  const signed = extensions.length > 0 ? [...signer, ...extensions.flatMap((one) => ["-addext", one])] : [];
  const args = ["req", "-x509", "-subj", `/CN=${name}`, "-out", `${name}.crt`, ...key, ...signed];
  execFileSync("openssl", args, { cwd: dir, stdio: "pipe" });
}

const skip = Boolean(process.env.SPINNEY_PAGE_DIR) && "the page's files come from the server here";

test("a certificate logs its user in, who is the author and cannot log out", { skip }, async (t) => {
  createCertificate("ca");
  createCertificate("server", "subjectAltName=IP:127.0.0.1");
  createCertificate("anna", "extendedKeyUsage=clientAuth");

  const origin = `https://127.0.0.1:${await freePort()}`;
  const server = start(PROGRAM, [
    "serve",
    "--data-dir", join(dir, "data"),
    "--listen-client-urls", origin,
    "--listen-peer-urls", `http://127.0.0.1:${await freePort()}`,
    "--cert-file", join(dir, "server.crt"),
    "--key-file", join(dir, "server.key"),
    "--trusted-ca-file", join(dir, "ca.crt"),
    "--client-cert-auth",
  ]);
  t.after(server.kill);

  // The browser does not know the test's CA.
  const clientCertificates = [{ origin, certPath: join(dir, "anna.crt"), keyPath: join(dir, "anna.key") }];
  const options = { clientCertificates, ignoreHTTPSErrors: true };

  const api = await request.newContext({ ...options, baseURL: origin, failOnStatusCode: true });
  t.after(() => api.dispose());
  await eventually(() => api.put("/v2/keys/app/port?value=80"));
  await api.put("/v2/keys/private?value=classified");
  const permissions = { kv: { read: ["/app/*"], write: ["/app/*"] } };
  await api.put("/v2/auth/roles/app", { data: { role: "app", permissions } });
  await api.put("/v2/auth/users/anna", { data: { user: "anna", password: "unused", roles: ["app"] } });
  await api.put("/v2/auth/users/root", { data: { user: "root", password: "secret" } });
  await api.put("/v2/auth/enable");

  const browser = await launch();
  t.after(() => browser.close());
  const { page, faults } = await openTab(browser, `${origin}/ui/#/keys`, options);
  await see(page.locator(".user"), "anna");
  await expectTexts(page.locator("main .label"), ["app"]);
  assert.equal(await button(page, "Log out").count(), 0);

  await edit(page, "/app/port", "81");
  await save(page);
  await see(page.locator(".facts"), "by anna");
  assert.deepEqual(faults, []);
});

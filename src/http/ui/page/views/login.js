// Logging in and out. The password stays in a variable of this page, and is never stored.

import { CODE, asApiError, h, logIn, session } from "../lib/index.js";
import { Mistake, button, empty, field, inline, openDialog } from "../parts/index.js";

/** The user in the top bar. A reload logs out, and leaves nothing of the user in memory. */
export function account() {
  const { auth, user } = session.me ?? {};
  if (!user) return auth && button("Log in", askForLogin);
  return [h("b.user", inline(user)), button("Log out", () => location.reload(), { look: "quiet" })];
}

/** Stands in for a view while the user may read no key. */
export function lockedView() {
  if (session.me?.user) return empty("lock", "Your roles allow no keys", "Ask an administrator for a role.");
  return h("div", { mounted: askForLogin }, empty("lock", "Log in to see the keys", "Guests have no rights.",
    button("Log in", askForLogin, { look: "primary" })));
}

function askForLogin() {
  openDialog(() => ({
    title: "Log in",
    body: [
      field("User", { name: "name", required: true, autocapitalize: "none" }),
      field("Password", { name: "password", type: "password", required: true }),
      h("p.muted", "The password is not stored, so a reload logs you out."),
    ],
    action: "Log in",
    submit: ({ name, password }) => logIn(name, password).catch((error) => {
      throw asApiError(error).code === CODE.denied ? new Mistake("The user or password is wrong.") : error;
    }),
  }));
}

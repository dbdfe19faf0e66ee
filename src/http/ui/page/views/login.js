// Logs the user in and out. The password is kept in a variable in `lib/api.js`, and is never stored.

import { ERROR_CODE, asApiError, h, logIn, session } from "../lib/index.js";
import { FormError, button, emptyState, field, inlineText, openDialog } from "../parts/index.js";

/** Renders the user's name and a button to log in or out, if authentication is enabled. */
export function accountControls() {
  const { auth: isAuthEnabled, user } = session.me ?? {};
  if (!user) return isAuthEnabled && button("Log in", openLoginDialog);

  // Reloading the page discards the password, along with all data that was loaded with it.
  const logOut = () => location.reload();
  return [h("b.user", inlineText(user)), button("Log out", logOut, { classes: "quiet" })];
}

/** Replaces the current view if the user may not read any key. For a guest, it opens the login dialog. */
export function noAccessView() {
  if (session.me?.user) {
    return emptyState("lock", "You do not have permission to read any keys",
      "Ask an administrator to grant you a role.");
  }

  const loginButton = button("Log in", openLoginDialog, { classes: "primary" });
  return h("div", { mounted: openLoginDialog },
    emptyState("lock", "Log in to see the keys", "This server does not show keys to guests.", loginButton),
  );
}

function openLoginDialog() {
  openDialog(() => ({
    title: "Log in",
    body: [
      // Password managers recognise the fields by `autocomplete`.
      field("User name", {
        name: "username", autocomplete: "username", required: true, autocapitalize: "none",
      }),
      field("Password", {
        name: "password", autocomplete: "current-password", type: "password", required: true,
      }),
      h("p.muted", "This page does not store your password, so reloading it logs you out."),
    ],
    submitLabel: "Log in",
    submit: submitLogin,
  }));
}

/** @param {Record<string, string>} fields */
async function submitLogin({ username, password }) {
  try {
    await logIn(username, password);
  } catch (error) {
    if (asApiError(error).code === ERROR_CODE.unauthorized) {
      throw new FormError("The user name or password is incorrect.");
    }
    throw error;
  }
}

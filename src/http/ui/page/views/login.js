// Logs the user in and out. The password is kept in a variable in `lib/api.js`, and is never stored.

import {
  ERROR_CODE, asApiError, formatCount, h, hasPassword, hasUnsavedEdits, logIn, logOut, pendingDrafts, session,
} from "../lib/index.js";
import { FormError, button, emptyState, field, inlineText, openDialog } from "../parts/index.js";

/** Renders the user's name and a button to log in or out, if authentication is enabled. */
export function accountControls() {
  const { auth: isAuthEnabled, user } = session.me ?? {};
  if (!user) return isAuthEnabled && button("Log in", openLoginDialog);

  // The browser sends a certificate with every request, so the page cannot end such a login.
  const logOutButton = hasPassword() && button("Log out", confirmLogout, { classes: "quiet" });
  return [h("b.user", inlineText(user)), logOutButton];
}

function confirmLogout() {
  if (pendingDrafts().length === 0) {
    logOut();
    return;
  }

  openDialog(() => ({
    title: "Log out?",
    body: h("p", `This discards ${formatCount(pendingDrafts().length, "unsaved edit")}.`),
    submitLabel: "Discard and log out",
    isDangerous: true,
    submit: logOut,
  }));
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
      hasUnsavedEdits() && pendingDrafts().length === 0 &&
        h("p", "Unsaved edits are kept for the user who made them. Another user's login discards them."),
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
    throw new FormError(`You are not logged in. ${asApiError(error).message}.`);
  }
}

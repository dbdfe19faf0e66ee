// The dialogs that create, copy or rename a key, set the TTL of a directory, and download a directory.

import {
  ERROR_CODE, V3_OWN_VALUE, V3_RELATIVE_DIR, addNewDraft, apiPath, asApiError, callApi, drafts, h, isWithin,
  joinKey, mayCreateIn, mayWrite, nameOf, parentOf, pathOfRelativeKey, secondsUntil, sendRequest, setState,
  splitKey, subtreeKey, unescapeReserved, viewUrl,
} from "../../lib/index.js";
import { FormError, countdown, escapeInvisible, field, keyText, openDialog } from "../../parts/index.js";
import { openCopyReview, openRenameReview, openTtlReview } from "../saving.js";

/** The page cannot tell when the browser has saved a download, so it frees the data after this time. */
const DOWNLOAD_LIFETIME_MS = 60_000;

/** About 300 years, as in the editor. */
const TTL_SECONDS_MAX = 9_999_999_999;

/**
 * Asks for the name of a new key, and starts a draft for it. Nothing is written until the user saves.
 * @param {string} dir
 */
export function openNewKeyDialog(dir) {
  const offersV3 = (dir === "/" || dir === V3_RELATIVE_DIR) && mayCreateIn(V3_RELATIVE_DIR);
  const state = { isV3: dir === V3_RELATIVE_DIR };

  /**
   * @param {Record<string, string>} fields
   * @param {() => boolean} isOpen
   */
  async function submit({ name }, isOpen) {
    const key = state.isV3 ? await pathForNewV3Key(name) : joinKey(splitKey(`${dir}/${name}`));
    if (key === dir) {
      throw new FormError("Enter a name other than “/”, “.” or “..”.");
    }
    if (!state.isV3 && name.split("/").includes("..")) {
      throw new FormError("A path cannot contain “..”. Open the other directory, and create the key there.");
    }
    if (!mayWrite(key)) {
      throw new FormError("You do not have permission to write this key. Choose another name.");
    }

    const [existing, planned] = await Promise.all([findNode(key), checkNewKey(key)]);
    if (!isOpen()) return;
    if (existing) {
      throw new FormError("This key already exists. Choose another name, or cancel and edit that key.");
    }

    if (!drafts.has(key)) addNewDraft(key, name.endsWith("/") && !state.isV3 ? "mkdir" : "set", planned);
    location.hash = viewUrl("keys", key);
  }

  const toggleV3 = () => setState(state, { isV3: !state.isV3 });
  const placeholder = "For example, port or db/url";
  openDialog(() => ({
    title: ["New key in ", keyText(dir)],
    body: [
      field("Name", { name: "name", required: true, placeholder, autocapitalize: "none" }),
      offersV3 && h("label.row",
        h("input", { type: "checkbox", checked: state.isV3, onchange: toggleV3 }),
        "A v3 key without a leading slash",
      ),
      state.isV3
        ? h("p.muted", "Clients of v3 see the key exactly as you type it. This page lists it below ~.")
        : h("p.muted", "End the name with / to create a directory."),
    ],
    submitLabel: "Continue",
    submit,
  }));
}

/** @param {string} v3Key */
async function pathForNewV3Key(v3Key) {
  if (v3Key.startsWith("/")) throw new FormError("Remove the leading slash, or clear the checkbox.");

  const path = pathOfRelativeKey(v3Key);
  const existing = await findNode(path);
  return existing?.dir ? `${path}/${V3_OWN_VALUE}` : path;
}

/**
 * Returns a node if it exists. Any error counts as "no", which is safe because saving checks it again.
 * @param {string} key
 * @returns {Promise<KeyNode | undefined>}
 */
async function findNode(key) {
  try {
    const { node } = await callApi(apiPath("nodes", key, { limit: 1 }));
    return node;
  } catch {
    return undefined;
  }
}

/**
 * Returns what the server knows about a new key, or `undefined` if it does not say. Throws a `FormError` if
 * the store cannot have such a key.
 * @param {string} key
 * @returns {Promise<PlannedKey | undefined>}
 */
async function checkNewKey(key) {
  try {
    return await callApi(apiPath("nodes", key, { planned: true }));
  } catch (caught) {
    const { isTransient, code, message } = asApiError(caught);
    if (isTransient || code === ERROR_CODE.unauthorized) return undefined;

    // A server or a proxy rejects a very long URL before it looks at the key.
    const reason = code === undefined ? "It is too long" : escapeInvisible(message);
    throw new FormError(`This name cannot be used. ${reason}.`);
  }
}

/**
 * Asks for the new path of a key or directory, and continues with the review.
 * @param {"Copy" | "Rename"} verb
 * @param {string} source
 */
export function openTargetDialog(verb, source, isDir = false) {
  /**
   * @param {Record<string, string>} fields
   * @param {() => boolean} isOpen
   */
  async function submit({ path }, isOpen) {
    if (path.split("/").includes("..")) throw new FormError("Enter the full path instead of “..”.");

    // As with `mv`, a path that ends with a slash names the directory to move into.
    const named = path.endsWith("/") ? path + nameOf(source) : path;
    const target = joinKey(splitKey(named.startsWith("/") ? named : `${parentOf(source)}/${named}`));

    // The review checks the target too, but here the user can still correct what was typed.
    if (!mayWrite(target, isDir) && !(isDir && mayWrite(`${target}/`, true))) {
      throw new FormError("You do not have permission to write this key. Choose another name.");
    }
    const [existing] = await Promise.all([findNode(target), checkNewKey(target)]);
    if (!isOpen()) return false;
    if (existing) throw new FormError("This key already exists. Choose another name.");
    if (isWithin(target, source)) throw new FormError("Choose a path outside of the original.");

    // The review replaces this dialog, so there is nothing to close.
    const openReview = verb === "Copy" ? openCopyReview : openRenameReview;
    openReview(source, target);
    return false;
  }

  const value = unescapeReserved(source);
  /** @param {HTMLInputElement} input */
  const selectName = (input) => input.setSelectionRange(value.lastIndexOf("/") + 1, value.length);

  openDialog(() => ({
    title: [`${verb} `, keyText(source)],
    body: [
      field("New key", {
        name: "path", value, required: true, autocapitalize: "none", mounted: selectName,
      }),
      h("p.muted", "It can be in another directory. You will see a review before anything is written."),
    ],
    submitLabel: "Continue",
    submit,
  }));
}

/**
 * Asks for a directory's TTL, and continues with the review.
 * @param {string} dir
 * @param {number} [expires] Its current deadline.
 */
export function openTtlDialog(dir, expires) {
  const value = expires ? String(Math.max(1, secondsUntil(expires))) : "";

  /** @param {Record<string, string>} fields */
  function submit({ ttl }) {
    openTtlReview(dir, ttl === "" ? undefined : Number(ttl));
    return false;
  }

  openDialog(() => ({
    title: ["Set the TTL of ", keyText(dir)],
    body: [
      h("p",
        "When the time to live (TTL) runs out, the directory and everything in it are deleted. ",
        "The countdown starts when you confirm the review."),
      expires && h("p", "It now expires in ", countdown(expires), ". Clear the field to remove the TTL."),
      field("TTL in seconds", {
        name: "ttl", type: "number", min: 1, max: TTL_SECONDS_MAX, value, placeholder: "Never expires",
      }),
    ],
    submitLabel: "Continue",
    submit,
  }));
}

/** @param {string} dir */
export function openDownloadDialog(dir) {
  openDialog(() => ({
    title: ["Download ", keyText(dir)],
    body: [
      h("p",
        "The JSON file contains all keys in this directory, including secrets. You can load it with ",
        h("code", "spinney import"), "."),
      h("p.muted",
        "Bytes that are not valid UTF-8 are lost. To keep binary values, use ",
        h("code", "spinney export --format yaml"), " instead."),
    ],
    submitLabel: "Download",
    submit: () => download(dir),
  }));
}

/** @param {string} dir */
async function download(dir) {
  // A plain link to the API would not carry the user's password, so fetch the data and link to the copy.
  const response = await sendRequest(apiPath("keys", subtreeKey(dir), { recursive: true, hidden: true }));
  const url = URL.createObjectURL(await response.blob());

  const link = document.createElement("a");
  link.href = url;
  link.download = `${nameOf(dir) || "keys"}.json`;
  link.click();

  setTimeout(() => URL.revokeObjectURL(url), DOWNLOAD_LIFETIME_MS);
}

// Re-exports this directory, so that the views need only one import. It omits the modules that the first view
// does not need, such as `difference.js`, so that they are loaded later.

export * from "./clipboard.js";
export * from "./controls.js";
export * from "./dialog.js";
export * from "./icons.js";
export * from "./text.js";
export * from "./value.js";

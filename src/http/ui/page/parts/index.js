// Re-exports this directory, so that the views need only one import.

export * from "./controls.js";
export * from "./dialog.js";
export * from "./difference.js";
export * from "./icons.js";
export * from "./text.js";
export * from "./value.js";

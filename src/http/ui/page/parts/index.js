// All that `views/` use of this directory.

export * from "./controls.js";
export * from "./dialog.js";
export * from "./difference.js";
export * from "./icons.js";
export * from "./text.js";
export * from "./value.js";

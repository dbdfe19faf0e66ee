// Re-exports this directory, so that the layers above it need only one import. It omits the modules that
// the first view does not need, such as `diff.js` and `syntax/`, so that they are loaded later.

export * from "./api.js";
export * from "./bytes.js";
export * from "./dom.js";
export * from "./drafts.js";
export * from "./format.js";
export * from "./frame.js";
export * from "./keys.js";
export * from "./live.js";
export * from "./query.js";
export * from "./route.js";
export * from "./session.js";
export * from "./v3.js";

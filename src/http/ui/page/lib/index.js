// Re-exports this directory, so that the layers above it need only one import.

export * from "./api.js";
export * from "./bytes.js";
export * from "./diff.js";
export * from "./dom.js";
export * from "./drafts.js";
export * from "./format.js";
export * from "./frame.js";
export * from "./keys.js";
export * from "./live.js";
export * from "./query.js";
export * from "./route.js";
export * from "./session.js";

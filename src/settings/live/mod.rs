//! Settings that follow the store.

pub(super) mod builder;
pub(super) mod directory;
pub(super) mod handle;
pub(super) mod reader;
pub(super) mod start;

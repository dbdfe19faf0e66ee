//! etcd's v2 API.

pub(super) mod encode;
pub(super) mod error;
pub(super) mod keys;
pub(super) mod members;
pub(super) mod stats;

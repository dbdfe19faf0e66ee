//! etcd's v3 API, below the wire.

mod model;
mod rules;

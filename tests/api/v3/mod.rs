//! etcd's v3 API, below the wire.

mod edits;
mod guards;
mod limits;
mod model;
mod rules;

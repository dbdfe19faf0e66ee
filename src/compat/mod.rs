//! Imitates the parsing and formatting rules of etcd and of Go's standard library, for both the server and
//! the client.
//!
//! Existing scripts depend on which input etcd and etcdctl accept, and on the wording of their errors. So
//! these pure functions imitate them, quirks included, and tests compare the results with the real binaries.
//!
//! Each file can be read on its own:
//!
//! - `url`, `form` and `peer_urls` handle paths, request parameters and the URLs of members.
//! - `json_reader` and `json_writer` follow Go's `encoding/json`, and `strconv` follows the Go package of
//!   that name.
//! - `key_encoding` maps etcd's keys, which may contain any bytes, to the UTF-8 keys of the tree.

#[cfg(feature = "http")]
pub(crate) mod form;
#[cfg(feature = "http")]
pub(crate) mod json_reader;
#[cfg(feature = "http")]
pub(crate) mod json_writer;
pub(crate) mod key_encoding;
pub(crate) mod peer_urls;
pub(crate) mod strconv;
pub(crate) mod url;

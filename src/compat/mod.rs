//! Rules of etcd and of Go's standard library, for the server and the client.
//!
//! Scripts depend on what etcd and etcdctl accept, and on the words of their errors. So these pure functions imitate
//! them, quirks included, and tests compare the results with those of the real programs.

#[cfg(feature = "http")]
pub(crate) mod form;
#[cfg(feature = "http")]
pub(crate) mod json_reader;
#[cfg(feature = "http")]
pub(crate) mod json_writer;
pub(crate) mod key_encoding;
pub(crate) mod peer_urls;
pub(crate) mod strconv;
#[cfg_attr(not(feature = "cli"), allow(dead_code, reason = "the server and the client each use a part"))]
pub(crate) mod url;

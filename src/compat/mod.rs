//! Rules of etcd and of Go's standard library, for the server and the client.

#[cfg(feature = "http")]
pub(crate) mod form;
#[cfg(feature = "http")]
pub(crate) mod json_reader;
#[cfg(feature = "http")]
pub(crate) mod json_writer;
pub(crate) mod key_encoding;
pub(crate) mod peer_urls;
#[cfg(feature = "http")]
pub(crate) mod url;

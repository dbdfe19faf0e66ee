//! The services Lock and Election. They use the keys of Go's package `concurrency`, so both can contend for one name.
//!
//! ```text
//!   NAME/LEASE   create revision 7    holds the lock, or leads
//!   NAME/LEASE   create revision 9    watches the key with 7
//!   NAME/LEASE   create revision 12   watches the key with 9
//! ```
//! Each step is a transaction of the service KV, with the rights of the caller: it has to write its own key, and to read
//! the prefix `NAME/`.

pub(super) mod election;
pub(super) mod lock;
mod queue;

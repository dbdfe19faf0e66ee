//! etcd's `Lock` and `Election` services.
//!
//! A client that wants a lock or the leadership is a *contender*. It creates a key under the lock's name,
//! attached to its lease, and the oldest key wins. The keys are the same as in etcd's Go package
//! `concurrency`, so users of that package and of these services can compete for the same name. Start reading
//! in `queue.rs`.
//!
//! ```text
//!   NAME/LEASE   create revision 7    holds the lock, or leads
//!   NAME/LEASE   create revision 9    watches the key with 7
//!   NAME/LEASE   create revision 12   watches the key with 9
//! ```
//!
//! Each step is an ordinary KV transaction that runs with the caller's permissions. The caller must therefore
//! be allowed to write its own key, and to read the prefix `NAME/`.

pub(super) mod election;
pub(super) mod lock;
mod queue;

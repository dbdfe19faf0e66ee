//! Watches: each change is delivered to the matching watchers, in order, and never blocks a writer.
//!
//! ```text
//!                      ┌──────────────────── Hub, one lock ──────────────────────┐
//!   writer ── publish ─┼─► History   ring buffer of the last changes            │
//!                      │      │                                                  │
//!                      │      ▼                                                  │
//!                      │   WatcherIndex  by key ─► Watcher { next, sender } ─────┼─► channel ─► Watch
//!                      │                              ▲         ▲                │
//!                      └──────────────────────────────┼─────────┼────────────────┘
//!                                        live: publish     lagging: the catch-up thread
//! ```
//! A watcher is *live* until its channel is full: the writer sends each matching change to it. Then it is
//! *lagging*: the writer skips it, and the catch-up thread sends changes from the history, starting with
//! `next`, whenever the channel has space. At the end of the history, the watcher is live again. If the
//! history no longer contains the next change, the watcher gets a `Resync` with the current content of its
//! key. A watch that starts in the past starts as a lagging watcher.
//!
//! The path of a change decides which watchers it matches: see [`Filter`](filter::Filter). The deletion of a
//! directory is an exception: it also matches watchers of keys that existed below the directory. The writer
//! knows these keys. The history does not, so a change from the history matches all watchers below the
//! directory.
//!
//! Invariants, all under the hub's lock:
//!
//! - **Once, in order.** Events are sent with the lock held: by the writer to live watchers, and by the
//!   catch-up thread to lagging ones. `next` moves past each index as it is sent.
//! - **No gap.** A live watcher has been sent all matching changes up to the history's last index. The `next`
//!   of a lagging watcher skips a matching change only if it sends a `Resync` with a later index.
//! - **A resync may be ahead.** The tree applies a change before the hub publishes it, so the content of a
//!   `Resync` may be newer than the hub. Changes that are published later with an index up to the resync's
//!   are skipped.
//!
//! **No lock order is needed, because the locks of the tree and the hub are never held together.** The writer
//! publishes after it has released the tree. The catch-up thread reads the tree for a `Resync` without the
//! hub's lock; the watcher lags meanwhile, so nothing else is sent to it. No code of the caller runs under
//! the hub's lock: wakers are collected under the lock and woken after it is released.
//!
//! This module reads no clock, does not poll, and starts no thread except in [`Watch::on_event`].

mod catch_up;
mod filter;
mod history;
mod hub;
mod stream;
mod subscription;
mod waker;
mod watcher;
mod watcher_index;

#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;

pub(crate) use catch_up::SlowWatchers;
pub(crate) use filter::Filter;
pub(crate) use history::History;
pub use history::HistoryLimits;
#[cfg(feature = "http")]
pub(crate) use hub::Past;
pub use hub::WatchStats;
pub(crate) use hub::{CatchUp, Hub, Recorded, WatchRequest};
pub use stream::{Watch, WatchIter};
pub use subscription::Subscription;

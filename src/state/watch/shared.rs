//! [`SharedWatch`]: what the two ends of a watch share besides their channel.

use std::mem;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Waker;

use parking_lot::Mutex;

use crate::base::model::ids::Index;
use crate::base::node::Node;

/// The state of a watch that its subscriber can use without the hub's lock, and after the hub is gone.
#[derive(Debug, Default)]
pub(super) struct SharedWatch {
    /// The tasks that wait for the next event, with one waker for each listener. The channel wakes only threads.
    wakers: Mutex<Vec<(ListenerId, Waker)>>,
    listeners_created: AtomicU64,
    /// A copy of [`Watcher::lagging`](super::watcher::Watcher::lagging).
    is_lagging: AtomicBool,
    /// Whether the hub has dropped the watcher.
    is_removed: AtomicBool,
    /// The index and the watched node when the hub closed. Only signals and lagging watches get them, because
    /// no other watch reads the tree again.
    final_content: OnceLock<(Index, Option<Node>)>,
}

/// Identifies one of the tasks that wait for the same watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ListenerId(u64);

impl ListenerId {
    /// All callers of `poll_recv` share this id. They never say when they stop waiting, so separate wakers would
    /// accumulate.
    pub(super) const POLL_RECV: Self = Self(0);
}

impl SharedWatch {
    pub(super) fn is_lagging(&self) -> bool {
        self.is_lagging.load(Ordering::Acquire)
    }

    pub(super) fn set_lagging(&self, is_lagging: bool) {
        self.is_lagging.store(is_lagging, Ordering::Release);
    }

    pub(super) fn final_content(&self) -> Option<&(Index, Option<Node>)> {
        self.final_content.get()
    }

    pub(super) fn set_final_content(&self, index: Index, node: Option<Node>) {
        self.final_content.get_or_init(|| (index, node));
    }

    /// Whether the last event has been sent. The channel can disconnect a moment later, because the catch-up
    /// thread has a sender, too.
    pub(super) fn has_ended(&self) -> bool {
        self.is_removed.load(Ordering::Acquire) || (self.final_content().is_some() && !self.is_lagging())
    }

    pub(super) fn new_listener(&self) -> WatchListener<'_> {
        let id = ListenerId(self.listeners_created.fetch_add(1, Ordering::Relaxed) + 1);
        WatchListener { shared: self, id }
    }

    /// Stores the waker of `listener`, which is woken by the next event or by the end of the watch.
    pub(super) fn listen(&self, listener: ListenerId, waker: &Waker) {
        let mut wakers = self.wakers.lock();
        match wakers.iter_mut().find(|(id, _)| *id == listener) {
            None => wakers.push((listener, waker.clone())),
            Some((_, known)) if known.will_wake(waker) => {}
            Some((_, known)) => {
                // Unlock first: dropping a waker can drop a task, whose listener takes the same lock.
                let _replaced = mem::replace(known, waker.clone());
                drop(wakers);
            }
        }
    }

    /// Moves all wakers to `due`. The caller must wake them without holding the hub's lock.
    ///
    /// Waking only one task would strand the event if that task were cancelled.
    #[inline(never)] // Keeps `Watcher::send` small enough to be inlined into the writer's loop.
    pub(super) fn take_wakers(&self, due: &mut Vec<Waker>) {
        let mut wakers = self.wakers.lock();
        // Usually one task waits, and then this loop costs the writer less than `drain`.
        while let Some((_, waker)) = wakers.pop() {
            due.push(waker);
        }
    }
}

/// One call of `recv_async`. Dropping the listener removes its waker.
pub(super) struct WatchListener<'a> {
    shared: &'a SharedWatch,
    id: ListenerId,
}

impl WatchListener<'_> {
    pub(super) fn id(&self) -> ListenerId {
        self.id
    }
}

impl Drop for WatchListener<'_> {
    fn drop(&mut self) {
        let mut wakers = self.shared.wakers.lock();
        if let Some(position) = wakers.iter().position(|(id, _)| *id == self.id) {
            // Unlock first, as in `listen`.
            let _removed = wakers.swap_remove(position);
            drop(wakers);
        }
    }
}

/// The hub's handle of a [`SharedWatch`]. Dropping the handle tells all tasks that the watch has ended.
#[derive(Debug)]
pub(super) struct SharedWatchHandle(Arc<SharedWatch>);

impl SharedWatchHandle {
    pub(super) fn new() -> (Self, Arc<SharedWatch>) {
        let shared = Arc::new(SharedWatch::default());
        (Self(Arc::clone(&shared)), shared)
    }
}

impl Deref for SharedWatchHandle {
    type Target = SharedWatch;

    fn deref(&self) -> &SharedWatch {
        &self.0
    }
}

impl Drop for SharedWatchHandle {
    fn drop(&mut self) {
        // The flag comes first, so a task that stores its waker too late sees the flag instead.
        self.is_removed.store(true, Ordering::Release);
        let wakers = mem::take(&mut *self.wakers.lock());
        for (_, waker) in wakers {
            waker.wake();
        }
    }
}

//! Limits the total memory of the events that all shared watches buffer.
//!
//! | memory in use | what a watch does |
//! | --- | --- |
//! | up to half of the limit | keeps its recent events |
//! | up to the limit | drops events once its clients have had time to read them |
//! | beyond the limit | stops receiving large events, and requests them again later |
//!
//! A watch that uses little memory always continues, so that large events never delay the small events of
//! other keys. In addition, one watch at a time may exceed the limit until its current event is complete.
//! This is called an *overdraft*. Without overdrafts, the watches could livelock, each giving up halfway
//! through an event.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;

/// A watch that uses at most this much memory may always receive more, because its connection has a buffer of
/// this size anyway.
const SMALL_BYTES_MAX: usize = 64 << 10;

/// Counts the memory that the events of all shared watches use, and enforces its limit.
#[derive(Debug)]
pub(super) struct EventMemory {
    used: AtomicUsize,
    limit: usize,
    /// Whether some watch currently holds the [`Overdraft`], the permission to exceed the limit.
    is_overdrawn: AtomicBool,
}

/// Permission for one watch to exceed the memory limit, so that it can finish receiving an event. Dropping it
/// makes the permission available again.
#[derive(Debug)]
pub(super) struct Overdraft(Arc<EventMemory>);

/// Bytes that count as used until this is dropped.
#[derive(Debug)]
pub(super) struct Charge {
    memory: Arc<EventMemory>,
    bytes: usize,
}

impl EventMemory {
    pub(super) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self { used: AtomicUsize::new(0), limit, is_overdrawn: AtomicBool::new(false) })
    }

    pub(super) fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    /// Whether more than half of the limit is in use. Watches should then drop the events that they keep only
    /// for future clients.
    pub(super) fn is_under_pressure(&self) -> bool {
        self.used() > self.limit / 2
    }

    /// Whether a watch that already uses `own` bytes may receive more data. If the watch is granted
    /// permission to exceed the limit, the permission is stored in `overdraft`, and the watch must drop it
    /// once its current event is complete.
    pub(super) fn admits(self: &Arc<Self>, own: usize, overdraft: &mut Option<Overdraft>) -> bool {
        let used = self.used();
        if own <= SMALL_BYTES_MAX || used <= self.limit || overdraft.is_some() {
            return true;
        }
        // Grant an overdraft only if the other watches are within the limit, because the event that needed
        // the previous overdraft may still be in memory.
        if used.saturating_sub(own) <= self.limit && !self.is_overdrawn.swap(true, Ordering::Relaxed) {
            *overdraft = Some(Overdraft(Arc::clone(self)));
        }
        overdraft.is_some()
    }

    pub(super) fn charge(self: &Arc<Self>, bytes: usize) -> Charge {
        self.used.fetch_add(bytes, Ordering::Relaxed);
        Charge { memory: Arc::clone(self), bytes }
    }

    /// Wraps an event so that it counts as used memory until its last clone is dropped. That clone may be in
    /// the send buffer of a slow client.
    pub(super) fn track(self: &Arc<Self>, event: Bytes) -> Bytes {
        Bytes::from_owner(TrackedEvent { _charge: self.charge(event.len()), event })
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.memory.used.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl Drop for Overdraft {
    fn drop(&mut self) {
        self.0.is_overdrawn.store(false, Ordering::Relaxed);
    }
}

struct TrackedEvent {
    event: Bytes,
    _charge: Charge,
}

impl AsRef<[u8]> for TrackedEvent {
    fn as_ref(&self) -> &[u8] {
        &self.event
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    const LIMIT: usize = 2 << 20;
    const FRAME_BYTES: usize = 32 << 10;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        /// Each watch receives one event, and their frames are interleaved at random. A watch that is refused
        /// memory starts its event again.
        #[test]
        fn memory_is_bounded_and_each_event_arrives(
            mut event_frames in vec(1..100_usize, 1..20),
            order in vec(any::<prop::sample::Index>(), 50),
        ) {
            let bound = LIMIT + 100 * FRAME_BYTES + event_frames.len() * (SMALL_BYTES_MAX + FRAME_BYTES);
            let memory = EventMemory::new(LIMIT);
            let mut watches: Vec<(Vec<Charge>, _)> = event_frames.iter().map(|_| (Vec::new(), None)).collect();
            for (iteration, choice) in order.iter().cycle().enumerate().take(1_000_000) {
                if event_frames.is_empty() {
                    break;
                }
                let watch = (choice.index(event_frames.len()) + iteration / order.len()) % event_frames.len();
                let (received, overdraft) = &mut watches[watch];
                if memory.admits(received.len() * FRAME_BYTES, overdraft) {
                    received.push(memory.charge(FRAME_BYTES));
                } else {
                    received.clear();
                }
                prop_assert!(memory.used() <= bound);
                if received.len() == event_frames[watch] {
                    event_frames.swap_remove(watch);
                    watches.swap_remove(watch);
                }
            }
            prop_assert_eq!((event_frames.len(), memory.used()), (0, 0));
        }
    }
}

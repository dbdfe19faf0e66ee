//! Memory of the events of all shared watches together.
//!
//! | used | a watch |
//! | --- | --- |
//! | up to half of the limit | keeps its recent events |
//! | more | drops events once its clients have had time to take them |
//! | beyond the limit | leaves large events at the member, and asks again later |
//!
//! A watch with little memory always continues, so large events never delay the small ones of other keys. One other
//! watch at a time may exceed the limit until its event is complete. Otherwise all could give up in turn, forever.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;

/// Memory up to which a watch always continues. Its connection has a buffer of this size anyway.
const SMALL_BYTES_MAX: usize = 64 << 10;

/// Counter of the bytes of all events, with their limit.
#[derive(Debug)]
pub(super) struct EventMemory {
    used: AtomicUsize,
    limit: usize,
    /// Whether an [`Overdraft`] exists.
    is_overdrawn: AtomicBool,
}

/// The right to exceed the limit, until this is dropped.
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

    /// Whether watches should drop the events that they keep only for later clients.
    pub(super) fn is_tight(&self) -> bool {
        self.used() > self.limit / 2
    }

    /// Whether a watch that uses `own` bytes may receive more. If that needs an `overdraft`, the watch has to drop it
    /// when its event is complete.
    pub(super) fn admits(self: &Arc<Self>, own: usize, overdraft: &mut Option<Overdraft>) -> bool {
        let used = self.used();
        if own <= SMALL_BYTES_MAX || used <= self.limit || overdraft.is_some() {
            return true;
        }
        // The event of the last overdraft may still be kept.
        if used.saturating_sub(own) <= self.limit && !self.is_overdrawn.swap(true, Ordering::Relaxed) {
            *overdraft = Some(Overdraft(Arc::clone(self)));
        }
        overdraft.is_some()
    }

    pub(super) fn charge(self: &Arc<Self>, bytes: usize) -> Charge {
        self.used.fetch_add(bytes, Ordering::Relaxed);
        Charge { memory: Arc::clone(self), bytes }
    }

    /// Counts an event until its last clone is dropped, which may be in the buffer of a slow client.
    pub(super) fn track(self: &Arc<Self>, event: Bytes) -> Bytes {
        Bytes::from_owner(Tracked { _charge: self.charge(event.len()), event })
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

struct Tracked {
    event: Bytes,
    _charge: Charge,
}

impl AsRef<[u8]> for Tracked {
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

        /// Watches receive one event each, in any order of frames. One that is not admitted begins again.
        #[test]
        fn memory_is_bounded_and_each_event_arrives(
            mut event_frames in vec(1..100_usize, 1..20),
            order in vec(any::<prop::sample::Index>(), 50),
        ) {
            let bound = LIMIT + 100 * FRAME_BYTES + event_frames.len() * (SMALL_BYTES_MAX + FRAME_BYTES);
            let memory = EventMemory::new(LIMIT);
            let mut watches: Vec<(Vec<Charge>, _)> = event_frames.iter().map(|_| (Vec::new(), None)).collect();
            for (turn, choice) in order.iter().cycle().enumerate().take(1_000_000) {
                if event_frames.is_empty() {
                    break;
                }
                let watch = (choice.index(event_frames.len()) + turn / order.len()) % event_frames.len();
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

//! Memory of the events of all shared watches together.
//!
//! | used | a watch |
//! | --- | --- |
//! | up to half of the limit | keeps its recent events |
//! | more | drops events once its clients have had time to take them |
//! | beyond the limit | leaves large events at the member, and asks again later |
//!
//! A watch with little memory always continues, so large events never delay the small ones of other keys. So does a
//! watch that causes the excess alone: each event can be served.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

/// Memory up to which a watch always continues. Its connection has a buffer of this size anyway.
const SMALL_BYTES_MAX: usize = 64 << 10;

/// Counter of the bytes of all events, with their limit.
#[derive(Debug)]
pub(super) struct EventMemory {
    used: AtomicUsize,
    limit: usize,
}

/// Bytes that count as used until this is dropped.
#[derive(Debug)]
pub(super) struct Charge {
    memory: Arc<EventMemory>,
    bytes: usize,
}

impl EventMemory {
    pub(super) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self { used: AtomicUsize::new(0), limit })
    }

    pub(super) fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    /// Whether watches should drop the events that they keep only for later clients.
    pub(super) fn is_tight(&self) -> bool {
        self.used() > self.limit / 2
    }

    /// Whether a watch that uses `own` bytes may receive more.
    pub(super) fn admits(&self, own: usize) -> bool {
        let used = self.used();
        own <= SMALL_BYTES_MAX || used <= self.limit || used.saturating_sub(own) <= self.limit / 2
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

    const LIMIT: usize = 4 << 20;
    const FRAME_BYTES: usize = 32 << 10;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        /// Watches receive one event each, in any order of frames. One that is not admitted begins again.
        #[test]
        fn memory_is_bounded_and_each_event_arrives(
            mut event_frames in vec(1..200_usize, 1..40),
            order in vec(any::<prop::sample::Index>(), 50),
        ) {
            let bound = LIMIT + 200 * FRAME_BYTES + event_frames.len() * (SMALL_BYTES_MAX + FRAME_BYTES);
            let memory = EventMemory::new(LIMIT);
            let mut received: Vec<Vec<Charge>> = event_frames.iter().map(|_| Vec::new()).collect();
            for (turn, choice) in order.iter().cycle().enumerate().take(1_000_000) {
                if event_frames.is_empty() {
                    break;
                }
                let watch = (choice.index(event_frames.len()) + turn / order.len()) % event_frames.len();
                if memory.admits(received[watch].len() * FRAME_BYTES) {
                    received[watch].push(memory.charge(FRAME_BYTES));
                } else {
                    received[watch].clear();
                }
                prop_assert!(memory.used() <= bound);
                if received[watch].len() == event_frames[watch] {
                    event_frames.swap_remove(watch);
                    received.swap_remove(watch);
                }
            }
            prop_assert_eq!((event_frames.len(), memory.used()), (0, 0));
        }
    }
}

//! [`TurnQueues`]: who runs next for each contended key. This module uses no thread, clock or store.

use std::collections::{HashMap, VecDeque};
use std::iter;
use std::task::Waker;
use std::time::{Duration, Instant};

use foldhash::fast::RandomState;

use crate::base::model::key::{self, Key};
use crate::engine::Deadline;

/// The interval between calls of [`TurnQueues::tick`]. A queued caller notices its timeout this much later at most.
pub(super) const TICK: Duration = Duration::from_millis(50);

/// A turn that lasts for a second has stalled. Its closure may be waiting for a queued caller, or its future may no
/// longer be polled.
pub(super) const STALL_TICKS: u32 = 20;

/// Identifies a place in a queue. The default is no place.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket(u64);

#[derive(Default)]
pub(super) struct TurnQueues {
    /// No queue is empty.
    by_key: HashMap<Key, TurnQueue, RandomState>,
    last_ticket: Ticket,
}

#[derive(Default)]
struct TurnQueue {
    /// In the order of their tickets. The first caller has the turn.
    callers: VecDeque<QueuedCaller>,
    /// For how long other callers have waited for the current turn to end.
    stalled_ticks: u32,
}

struct QueuedCaller {
    ticket: Ticket,
    deadline: Deadline,
    waker: Option<Waker>,
}

impl TurnQueues {
    /// Returns a key that has a queue, at or above one of the `written` keys, other than `except`.
    pub(super) fn find_contended<'a>(
        &self,
        written: impl Iterator<Item = &'a Key>,
        except: Option<&Key>,
    ) -> Option<&Key> {
        if self.by_key.is_empty() {
            return None;
        }
        let mut paths =
            written.flat_map(|key| iter::successors(Some(key.as_str()), |path| key::parent(path)));
        paths.find_map(|path| Some(self.by_key.get_key_value(path)?.0).filter(|key| Some(*key) != except))
    }

    /// Gives the caller the last place in the queue of `key`, unless its `ticket` has a place there. Returns whether it
    /// has the turn. Otherwise `waker` is woken when the caller should call again.
    pub(super) fn enter(
        &mut self,
        key: &Key,
        ticket: &mut Ticket,
        deadline: Deadline,
        waker: &Waker,
    ) -> bool {
        let queue = self.by_key.entry(key.clone()).or_default();
        let position = queue.position(*ticket).unwrap_or_else(|| {
            self.last_ticket.0 += 1;
            *ticket = self.last_ticket;
            queue.callers.push_back(QueuedCaller { ticket: *ticket, deadline, waker: None });
            queue.callers.len() - 1
        });

        if position > 0 {
            queue.callers[position].waker = Some(waker.clone());
        }
        position == 0
    }

    /// Gives up the place of `ticket`, if it has one. Returns the caller whose turn begins.
    pub(super) fn leave(&mut self, key: &Key, ticket: Ticket) -> Option<Waker> {
        let queue = self.by_key.get_mut(key)?;
        let position = queue.position(ticket)?;
        queue.callers.remove(position);
        if position > 0 {
            return None;
        }

        queue.stalled_ticks = 0;
        let Some(next) = queue.callers.front_mut() else {
            self.by_key.remove(key);
            return None;
        };
        next.waker.take()
    }

    pub(super) fn has_queue(&self, key: &Key) -> bool {
        self.by_key.contains_key(key)
    }

    /// Returns the callers whose deadline `has_passed`, and all callers of the queues that have stalled.
    ///
    /// A stalled queue is dissolved, and the callers that are still polled form a new one. Passing the turn on would
    /// cost another second for each queued future that is not polled either.
    pub(super) fn tick(&mut self, has_passed: impl Fn(Instant) -> bool) -> Vec<Waker> {
        let mut wakers = Vec::new();
        self.by_key.retain(|_, queue| {
            queue.stalled_ticks += u32::from(queue.callers.len() > 1);
            let has_stalled = queue.stalled_ticks > STALL_TICKS;
            for caller in &mut queue.callers {
                if has_stalled || caller.deadline.is_some_and(&has_passed) {
                    wakers.extend(caller.waker.take());
                }
            }
            !has_stalled
        });
        wakers
    }
}

impl TurnQueue {
    fn position(&self, ticket: Ticket) -> Option<usize> {
        self.callers.binary_search_by_key(&ticket, |caller| caller.ticket).ok()
    }
}

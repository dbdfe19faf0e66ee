//! Lets the callers of one store that conflict over a key retry one at a time.
//!
//! Otherwise each round has one winner, and n callers need n² runs. A turn only saves work: the conditions of a write
//! decide whether it is applied. So a caller that stalls can lose its turn without harm.
//!
//! [`queues`] has the rules. This file supplies the lock and the timer.

mod queues;
#[cfg(test)]
mod tests;

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};

use parking_lot::Mutex;

use crate::base::model::key::Key;
use crate::engine::{Clock, Deadline, Engine, TimerHandle, TimerThread};
use crate::error::Error;
use crate::store::{Service, Store};
use queues::{TICK, Ticket, TurnQueues};

/// The turns of one store. The first conflict starts this service.
pub(super) struct Turns {
    state: Mutex<TurnsState>,
    timers: Arc<TimerThread>,
}

#[derive(Default)]
struct TurnsState {
    queues: TurnQueues,
    /// Set while callers wait. It is left to run out, because the timer thread would otherwise start for each wait.
    next_tick: Option<TimerHandle>,
}

impl Service for Turns {
    fn close(&self) {}
}

impl Turns {
    /// Returns a key for which callers are queued, at or above one of the `written` keys.
    pub(super) fn find_contended<'a>(store: &Store, written: impl Iterator<Item = &'a Key>) -> Option<Key> {
        store.running_service::<Self>()?.state.lock().queues.find_contended(written).cloned()
    }

    fn ensure_tick(self: &Arc<Self>, state: &mut TurnsState) -> Result<(), Error> {
        if state.next_tick.is_none() {
            let turns = Arc::downgrade(self);
            let tick = move || turns.upgrade().iter().for_each(Self::tick);
            state.next_tick = Some(self.timers.after(TICK, tick)?);
        }
        Ok(())
    }

    fn tick(self: &Arc<Self>) {
        let mut state = self.state.lock();
        let wakers = state.queues.tick(|deadline| Clock::until(deadline).is_zero());
        state.next_tick = None;
        if state.queues.has_waiting_callers() {
            self.ensure_tick(&mut state).expect("this is the timer thread, so it need not be started");
        }
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }
}

/// A caller's place in the queue of a key. Dropping it lets the next caller go on.
pub(super) struct Turn {
    turns: Arc<Turns>,
    key: Key,
    ticket: Ticket,
}

impl Turn {
    pub(super) fn new(store: &Store, key: Key) -> Result<Self, Error> {
        let timers = Arc::clone(store.engine().timers());
        let turns = store.service(|| Ok(Turns { state: Mutex::default(), timers }))?;
        Ok(Self { turns, key, ticket: Ticket::default() })
    }

    pub(super) fn key(&self) -> &Key {
        &self.key
    }

    /// Waits until it is this caller's turn. A caller that has lost its turn queues again.
    pub(super) async fn wait(&mut self, engine: &Engine, deadline: Deadline) -> Result<(), Error> {
        poll_fn(|context| {
            engine.check_deadline(deadline)?;
            let mut state = self.turns.state.lock();
            let is_first = state.queues.enter(&self.key, &mut self.ticket, deadline, context.waker());
            // Without a timer, a stalled caller would block this one forever.
            if is_first || self.turns.ensure_tick(&mut state).is_err() {
                return Poll::Ready(Ok(()));
            }
            Poll::Pending
        })
        .await
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let next = self.turns.state.lock().queues.leave(&self.key, self.ticket);
        if let Some(next) = next {
            next.wake();
        }
    }
}

//! [`Pipeline`]: lets the read-modify-writes of a contended key share their fsyncs.
//!
//! ```text
//!   conflict ─► wait for the turn ─► run the closure on the prediction ─► submit ─► pass the turn on ─► result
//! ```
//! A key is *contended* from a conflict on, until its callers have been at peace for a tick. Meanwhile each write to it is a
//! [`Link`] of a *chain*, and a closure runs on a [`Prediction`] of that chain's result. So it need not wait for the earlier
//! closures to commit. Without a contended key, a write pays for one atomic load here.
//!
//! | module | decides |
//! | --- | --- |
//! | [`turns`] | which closure runs next |
//! | [`prediction`] | what it sees, and which conditions make that safe |
//! | [`pacer`] | when this store leaves the key to other stores |
//!
//! All of this only saves work: the conditions of a write decide whether it is applied. So a caller that stalls can lose its
//! turn without harm. `store/attempt.rs` has the steps of one call.
//!
//! A plain write takes no turn. If such writes keep defeating a closure, it *holds* its keys, and their writers wait on their own
//! threads for up to [`HOLD_MAX`]. Their calls have not returned yet, so no write loses its place in the order.

mod link;
mod pacer;
mod prediction;
#[cfg(test)]
mod tests;
mod turns;

use std::collections::BTreeMap;
use std::collections::hash_map::RandomState;
use std::future::poll_fn;
use std::hash::BuildHasher;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Waker};
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::write_scope::may_change_content;
use super::{Clock, Deadline, Engine, Pending, SubmitMode, TimerHandle, TimerThread};
use crate::base::model::key::{self, Key};
use crate::error::Error;
use crate::state::tree::{AttributedTransaction, Command, OperationRef};
use link::Link;
use pacer::Pacer;
use turns::{TICK, Ticket, TurnQueues};

pub(super) use link::LinkEnd;
pub(crate) use prediction::Prediction;

/// The longest time for which a closure keeps plain writes away from its keys. It covers a closure of a millisecond, with room
/// for decoding and for a busy machine.
pub(crate) const HOLD_MAX: Duration = Duration::from_millis(5);

/// A prediction replays the whole chain, under the lock. Further writes to contended keys wait until the chain is shorter.
const LINKS_MAX: usize = 512;

#[derive(Default)]
pub(super) struct Pipeline {
    /// Whether a key is contended. It lets all other writes skip the lock.
    is_active: AtomicBool,
    state: Mutex<PipelineState>,
    hold_ended: Condvar,
}

#[derive(Default)]
struct PipelineState {
    contended: BTreeMap<Key, ContendedKey>,
    turns: TurnQueues,
    /// The writes in flight, in the order of their submission.
    links: Vec<Arc<Link>>,
    /// With the number of `links` that it includes.
    prediction: Option<(Prediction, usize)>,
    /// Oldest first.
    holds: Vec<Hold>,
    /// Set while a key is contended.
    next_tick: Option<TimerHandle>,
}

struct ContendedKey {
    key: Key,
    pacer: Pacer,
    /// Whether a caller has needed a turn since the last tick.
    is_busy: bool,
}

struct Hold {
    ticket: Ticket,
    keys: Vec<Key>,
    until: Instant,
    /// A write of the closure itself does not wait.
    thread: ThreadId,
}

/// What has become of a closure's write.
pub(crate) enum Commit {
    Sent(Pending<()>),
    /// The write would conflict at this key, or other callers wait for it. It was not sent.
    NeedsTurn(Key),
}

/// A caller's place in the queue of a contended key. Dropping it lets the next caller go on.
pub(crate) struct Turn {
    pipeline: Arc<Pipeline>,
    key: Key,
    ticket: Ticket,
}

impl Pipeline {
    /// Links a plain write if it changes a contended key. It waits first while a closure holds that key.
    #[inline]
    pub(super) fn link_plain(&self, command: &Command) -> Option<LinkEnd> {
        if self.is_active.load(Ordering::Acquire) { self.lock_and_link(command) } else { None }
    }

    #[cold]
    fn lock_and_link(&self, command: &Command) -> Option<LinkEnd> {
        let mut state = self.state.lock();
        let is_v3 = command.v3_action().is_some();
        let key = if is_v3 {
            state.contended.keys().find(|key| may_change_content(command, key)).cloned()
        } else {
            state.find_contended(
                command.operations().filter(|operation| !operation.is_renewal()).map(OperationRef::key),
            )
        }?;

        self.wait_for_holds(&mut state, command, None);
        state.settle();
        if state.links.len() >= LINKS_MAX {
            // A writer that never waits for its results is slowed down, so that the chain can drain.
            self.hold_ended.wait_for(&mut state, HOLD_MAX);
            state.settle();
            if state.links.len() >= LINKS_MAX {
                return None;
            }
        }

        let transaction = (!is_v3).then(|| AttributedTransaction::from(command.clone()).transaction);
        let (link, end) = Link::new(key, transaction, false);
        state.links.push(link);
        Some(end)
    }

    /// Waits for the holds that `command` would defeat, if they are older than that of `own`.
    fn wait_for_holds(
        &self,
        state: &mut MutexGuard<'_, PipelineState>,
        command: &Command,
        own: Option<Ticket>,
    ) {
        if state.holds.is_empty() {
            return;
        }
        let older = state.holds.iter().take_while(|hold| Some(hold.ticket) != own);
        let defeated = older.filter(|hold| {
            hold.thread != thread::current().id()
                && hold.keys.iter().any(|key| may_change_content(command, key))
        });
        for (ticket, until) in Vec::from_iter(defeated.map(|hold| (hold.ticket, hold.until))) {
            while state.holds.iter().any(|hold| hold.ticket == ticket)
                && !self.hold_ended.wait_until(state, until).timed_out()
            {}
        }
    }

    /// Submits the write of a closure, unless it is bound to conflict.
    pub(super) fn commit(
        &self,
        engine: &Engine,
        command: Command,
        turn: Option<Turn>,
        deadline: Deadline,
    ) -> Commit {
        let submit_alone = |command| Commit::Sent(engine.submit_with(command, deadline, SubmitMode::Awaited));
        if !self.is_active.load(Ordering::Acquire) {
            return submit_alone(command);
        }

        let mut state = self.state.lock();
        let written = || command.operations().map(OperationRef::key);
        let Some(key) =
            state.find_contended(written().chain(command.checks().iter().map(|check| &check.key)))
        else {
            drop(state);
            return submit_alone(command);
        };
        self.wait_for_holds(&mut state, &command, turn.as_ref().map(|turn| turn.ticket));
        state.settle();

        if turn.is_none() {
            if let Some(key) = state.turns.find_contended(written()) {
                return Commit::NeedsTurn(key.clone());
            }
            if state.links.len() >= LINKS_MAX || state.pause_of(&key).is_some() {
                return Commit::NeedsTurn(key);
            }
        }

        let transaction = command.transaction().expect("a closure writes a transaction").clone();
        let (prediction, included) = state.predict(engine);
        if let Err(key) = prediction.apply(transaction.clone()) {
            drop(state);
            return Commit::NeedsTurn(key);
        }
        *included += 1;
        let (link, end) = Link::new(key, Some(transaction), true);
        state.links.push(link);

        // The write is only queued under the lock, which keeps the order of the chain.
        let pending = engine.submit_link(command, end, deadline);
        drop(state);
        drop(turn);
        engine.start_staged(true);
        Commit::Sent(pending)
    }

    fn ensure_tick(
        self: &Arc<Self>,
        state: &mut PipelineState,
        timers: &Arc<TimerThread>,
    ) -> Result<(), Error> {
        if state.next_tick.is_none() {
            let (pipeline, same_timers) = (Arc::downgrade(self), Arc::clone(timers));
            let tick = move || pipeline.upgrade().iter().for_each(|pipeline| pipeline.tick(&same_timers));
            state.next_tick = Some(timers.after(TICK, tick)?);
        }
        Ok(())
    }

    /// Ends the turns that have stalled, and forgets the keys that are no longer contended.
    fn tick(self: &Arc<Self>, timers: &Arc<TimerThread>) {
        let mut state = self.state.lock();
        let wakers = state.turns.tick(|deadline| Clock::until(deadline).is_zero());
        state.settle();
        let PipelineState { contended, turns, links, .. } = &mut *state;
        contended.retain(|key, contended| {
            let has_callers =
                || turns.has_queue(key) || links.iter().any(|link| link.is_own && link.key == *key);
            std::mem::take(&mut contended.is_busy) || has_callers()
        });

        // An old tree would stay in memory with the prediction.
        state.prediction = None;
        state.next_tick = None;
        if state.contended.is_empty() {
            state.links.clear();
            self.is_active.store(false, Ordering::Release);
        } else {
            self.ensure_tick(&mut state, timers)
                .expect("this is the timer thread, so it need not be started");
        }
        drop(state);
        wake_all(wakers);
    }
}

impl PipelineState {
    /// Returns a contended key at, above or below one of `keys`.
    fn find_contended<'a>(&self, mut keys: impl Iterator<Item = &'a Key>) -> Option<Key> {
        keys.find_map(|key| Some(key::nested_values(&self.contended, key).next()?.key.clone()))
    }

    fn pause_of(&self, key: &Key) -> Option<Instant> {
        self.contended.get(key)?.pacer.pause(Clock::instant)
    }

    /// Removes the links that have a result.
    fn settle(&mut self) {
        let count = self.links.len();
        self.links.retain(|link| {
            let Some(trip) = link.trip() else { return true };
            match self.contended.get_mut(&link.key) {
                Some(contended) if link.is_own => contended.pacer.note_own(trip),
                Some(contended)
                    if link.transaction.as_ref().is_some_and(|write| !write.checks.is_empty()) =>
                {
                    contended.pacer.note_client(trip);
                }
                _ => {}
            }
            false
        });
        if self.links.len() < count {
            self.prediction = None;
        }
    }

    /// Returns the prediction for the current tree and all links, and the number of links. Call [`PipelineState::settle`] first.
    fn predict(&mut self, engine: &Engine) -> (&mut Prediction, &mut usize) {
        let tree = engine.tree();
        self.prediction.take_if(|(prediction, _)| prediction.committed_index() != tree.index());
        let (prediction, included) = self.prediction.get_or_insert_with(|| (Prediction::of(&tree), 0));
        drop(tree);

        // A link that is applied already, or that follows a failed one, fails its conditions here, too.
        for transaction in self.links[*included..].iter().filter_map(|link| link.transaction.clone()) {
            _ = prediction.apply(transaction);
        }
        *included = self.links.len();
        (prediction, included)
    }
}

impl Turn {
    /// Marks `key` as contended, and waits until it is this caller's turn, and the chain may grow.
    pub(crate) async fn take(engine: &Engine, key: Key, deadline: Deadline) -> Result<Self, Error> {
        let mut turn = Self { pipeline: Arc::clone(engine.pipeline()), key, ticket: Ticket::default() };
        poll_fn(|context| turn.poll_first(engine, deadline, context.waker())).await?;
        loop {
            let (pause, oldest) = {
                let mut state = turn.pipeline.state.lock();
                state.settle();
                (
                    state.pause_of(&turn.key),
                    state.links.first().filter(|_| state.links.len() >= LINKS_MAX).cloned(),
                )
            };
            match (pause, oldest) {
                (Some(end), _) => engine.timers().sleep(Clock::until(end)).await?,
                (None, Some(link)) => poll_fn(|context| link.poll_end(context.waker())).await,
                (None, None) => return Ok(turn),
            }
            engine.check_deadline(deadline)?;
        }
    }

    fn poll_first(&mut self, engine: &Engine, deadline: Deadline, waker: &Waker) -> Poll<Result<(), Error>> {
        engine.check_deadline(deadline)?;
        let mut state = self.pipeline.state.lock();
        // Without a timer, a stalled caller would block the others forever.
        self.pipeline.ensure_tick(&mut state, engine.timers())?;

        let has_waves = engine.is_member() || engine.is_mirror();
        let new_key = || ContendedKey {
            key: self.key.clone(),
            pacer: Pacer::new(has_waves, RandomState::new().hash_one(0)),
            is_busy: true,
        };
        state.contended.entry(self.key.clone()).or_insert_with(new_key).is_busy = true;
        self.pipeline.is_active.store(true, Ordering::Release);

        let is_first = state.turns.enter(&self.key, &mut self.ticket, deadline, waker);
        if is_first { Poll::Ready(Ok(())) } else { Poll::Pending }
    }

    /// Keeps other threads from writing `keys` until the turn ends, but for no longer than [`HOLD_MAX`] from now.
    pub(crate) fn hold(&self, keys: &[Key]) {
        let mut state = self.pipeline.state.lock();
        state.holds.retain(|hold| hold.ticket != self.ticket);
        let (until, thread) = (Clock::deadline(HOLD_MAX), thread::current().id());
        state.holds.push(Hold { ticket: self.ticket, keys: keys.to_vec(), until, thread });
    }

    /// Returns the tree as it will be after the writes in flight.
    pub(crate) fn predict(&self, engine: &Engine) -> Prediction {
        let mut state = self.pipeline.state.lock();
        state.settle();
        state.predict(engine).0.clone()
    }

    /// Whether a write is in flight whose effect is not predicted.
    pub(crate) fn has_opaque_link(&self) -> bool {
        self.pipeline.state.lock().links.iter().any(|link| link.transaction.is_none())
    }

    /// Waits until the writes that are in flight now have a result.
    pub(crate) async fn drain(&self) {
        let links = self.pipeline.state.lock().links.clone();
        for link in links.iter().rev() {
            poll_fn(|context| link.poll_end(context.waker())).await;
        }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut state = self.pipeline.state.lock();
        let next = state.turns.leave(&self.key, self.ticket);
        if let Some(position) = state.holds.iter().position(|hold| hold.ticket == self.ticket) {
            state.holds.remove(position);
            self.pipeline.hold_ended.notify_all();
        }
        drop(state);
        wake_all(next);
    }
}

/// A waker runs the application's code. If it panics, that must fail no other caller.
pub(crate) fn wake_all(wakers: impl IntoIterator<Item = Waker>) {
    for waker in wakers {
        _ = catch_unwind(AssertUnwindSafe(|| waker.wake()));
    }
}

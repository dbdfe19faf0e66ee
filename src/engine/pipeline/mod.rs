//! [`Pipeline`]: lets the read-modify-writes of a contended key share their fsyncs.
//!
//! ```text
//!   conflict ─► wait for the turn ─► run the closure on the prediction ─► submit ─► pass the turn on ─► result
//!   new call ─► take a free turn  ─┘
//! ```
//! A key is *contended* from a conflict on, until its callers have been at peace for a tick. Meanwhile each write to it is a
//! [`Link`] of a *chain*, and a closure runs on a [`Prediction`] of that chain's result. So it need not wait for the earlier
//! closures to commit. Without a contended key, a write pays for one atomic load here.
//!
//! | module | decides |
//! | --- | --- |
//! | [`turns`] | which closure runs next |
//! | [`gate`] | whether a new caller may run ahead of that queue |
//! | [`prediction`] | what it sees, and which conditions make that safe |
//! | [`pacer`] | when this store leaves the key to other stores |
//!
//! All of this only saves work: the conditions of a write decide whether it is applied. So a caller that stalls can lose its
//! turn without harm. `store/attempt.rs` has the steps of one call.
//!
//! A plain write takes no turn. If such writes keep defeating a closure, it *holds* its keys, and their writers wait on their own
//! threads, for [`HOLD_MAX`] or [`DRAIN_HOLD_MAX`] at most. Their calls have not returned yet, so no write loses its place in the order.

mod gate;
mod link;
mod pacer;
mod prediction;
#[cfg(test)]
mod tests;
mod turns;

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::iter;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Waker};
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::write_scope::may_change_content;
use super::{Clock, Deadline, Engine, Pending, SubmitMode, TimerHandle, TimerThread, ids};
use crate::base::model::key::{self, Key};
use crate::base::os::waiting;
use crate::error::Error;
use crate::state::tree::{AttributedTransaction, Command, Expect, OperationRef};
use gate::{Gate, Pass};
use link::{Link, Sender};
use pacer::Pacer;
use turns::{TICK, Ticket, TurnQueues};

pub(super) use link::LinkEnd;
pub(crate) use prediction::Prediction;

/// The longest time for which a closure keeps plain writes away from its keys. It covers a closure of a millisecond, with room
/// for decoding and for a busy machine.
pub(crate) const HOLD_MAX: Duration = Duration::from_millis(5);

/// The same, for a closure that has to wait for the writes in flight first. It covers a few slow fsyncs.
const DRAIN_HOLD_MAX: Duration = Duration::from_millis(25);

/// A prediction replays the whole chain, under the lock, and the images of its links count against `queue_bytes`. Beyond these
/// limits, closures wait, and plain writes are not predicted.
const LINKS_MAX: usize = 512;
const LINK_BYTES_MAX: usize = 4 << 20;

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
    link_bytes: usize,
    prediction: Option<Predicted>,
    /// Oldest first.
    holds: Vec<Hold>,
    /// Set while a key is contended.
    next_tick: Option<TimerHandle>,
}

struct Predicted {
    prediction: Prediction,
    /// The number of links that it includes.
    included: usize,
    /// So many of the first links have not changed it, usually because the tree had them already.
    without_effect: usize,
}

struct ContendedKey {
    key: Key,
    gate: Gate,
    pacer: Pacer,
    /// Whether a write has conflicted, or has followed another in the chain, since the last tick.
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
    /// It was not sent, because a write in flight changes this key.
    WouldConflict(Key),
    /// It was not sent, because other callers wait for this key, or the store leaves the key to others for now.
    MustQueue(Key),
}

/// A caller's right to run its closure for a contended key. Dropping it lets the next caller go on.
pub(crate) struct Turn {
    pipeline: Arc<Pipeline>,
    key: Key,
    /// The caller's place in the queue. A caller that has barged has none.
    ticket: Ticket,
    pass: Option<Pass>,
}

/// The result of [`Turn::barge`].
pub(crate) enum Barge {
    /// No other caller has the turn, or waits for it.
    Needless,
    Won(Turn),
    /// The caller has to queue for this key.
    Lost(Key),
}

impl Pipeline {
    /// Links a plain write if it changes a contended key. It waits first while a closure holds that key.
    #[inline]
    pub(super) fn link_plain(&self, engine: &Engine, command: &Command) -> Option<LinkEnd> {
        if self.is_active.load(Ordering::Acquire) { self.lock_and_link(engine, command) } else { None }
    }

    #[cold]
    fn lock_and_link(&self, engine: &Engine, command: &Command) -> Option<LinkEnd> {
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

        let is_predicted = !is_v3 && !engine.is_guarded(command);
        let transaction = is_predicted.then(|| AttributedTransaction::from(command.clone()).transaction);
        let (link, end) =
            Link::new(key, transaction, Sender::Client { is_conditional: !command.checks().is_empty() });
        state.remove_overwritten(&link);
        if state.is_full() {
            return None;
        }
        state.push(link);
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

    /// The check of a guard must not wait for the chain, because the chain may wait for that check.
    fn takes_closures(&self, engine: &Engine) -> bool {
        self.is_active.load(Ordering::Acquire) && !engine.is_inside_guarded_write()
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
        if !self.takes_closures(engine) {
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

        let has_queued = turn.as_ref().is_some_and(Turn::has_queued);
        if !has_queued {
            let passed = turn.as_ref().and_then(Turn::passed_queue);
            if let Some(key) = state.turns.find_contended(written(), passed) {
                return Commit::MustQueue(key.clone());
            }
            if state.must_wait(&key) {
                return Commit::MustQueue(key);
            }
        }

        let transaction = command.transaction().expect("a closure writes a transaction").clone();
        let mut prediction = state.predict(engine).clone();
        if let Err(key) = prediction.apply(transaction.clone()) {
            return Commit::WouldConflict(key);
        }
        let is_chained = transaction.checks.iter().any(|check| matches!(check.expect, Expect::Content(_)));
        if is_chained {
            state.contended.entry(key.clone()).and_modify(|contended| contended.is_busy = true);
        }
        let transaction = (!engine.is_guarded(&command)).then_some(transaction);
        let (link, end) =
            Link::new(key, transaction, Sender::Closure { is_contending: has_queued || is_chained });
        if link.transaction.is_some()
            && let Some(predicted) = &mut state.prediction
        {
            predicted.prediction = prediction;
            predicted.included += 1;
        }
        state.push(link);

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
            let has_callers = || {
                turns.has_queue(key)
                    || links.iter().any(|link| {
                        link.sender == Sender::Closure { is_contending: true } && link.key == *key
                    })
            };
            std::mem::take(&mut contended.is_busy) || has_callers()
        });

        // An old tree would stay in memory with the prediction.
        state.prediction = None;
        state.next_tick = None;
        if state.contended.is_empty() {
            state.links.clear();
            state.link_bytes = 0;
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

    fn is_full(&self) -> bool {
        self.links.len() >= LINKS_MAX || self.link_bytes >= LINK_BYTES_MAX
    }

    fn must_wait(&self, key: &Key) -> bool {
        self.is_full() || self.pause_of(key).is_some()
    }

    fn has_opaque_link(&self, key: &Key, held: &[Key]) -> bool {
        let is_opaque = |link: &&Arc<Link>| link.transaction.is_none() && link.trip().is_none();
        self.links.iter().filter(is_opaque).any(|link| link.concerns(key, held))
    }

    fn push(&mut self, link: Arc<Link>) {
        self.link_bytes += link.bytes;
        self.links.push(link);
    }

    /// Removes an earlier set of the file that `link` sets, unless another kind of write lies between them. A writer that never
    /// waits for its results would otherwise fill the chain.
    fn remove_overwritten(&mut self, link: &Link) {
        let Some(key) = link.key_of_plain_set() else { return };
        let mut last_sets = self.links.iter().rev().map_while(|earlier| earlier.key_of_plain_set());
        if let Some(distance) = last_sets.position(|earlier| earlier == key) {
            self.link_bytes -= self.links.remove(self.links.len() - 1 - distance).bytes;
            self.prediction = None;
        }
    }

    /// Removes the links that have a result.
    fn settle(&mut self) {
        let mut position = 0;
        self.links.retain(|link| {
            let Some(trip) = link.trip() else {
                position += 1;
                return true;
            };
            match &mut self.prediction {
                Some(predicted) if position < predicted.without_effect => {
                    predicted.without_effect -= 1;
                    predicted.included -= 1;
                }
                stale => *stale = None,
            }
            self.link_bytes -= link.bytes;
            match (self.contended.get_mut(&link.key), link.sender) {
                (Some(contended), Sender::Closure { .. }) => contended.pacer.note_own(trip),
                (Some(contended), Sender::Client { is_conditional: true }) => {
                    contended.pacer.note_client(trip)
                }
                _ => {}
            }
            false
        });
    }

    /// Returns the prediction for the current tree and all links. Call [`PipelineState::settle`] first.
    fn predict(&mut self, engine: &Engine) -> &Prediction {
        let tree = engine.tree();
        self.prediction.take_if(|predicted| predicted.prediction.committed_index() != tree.index());
        let of_tree = || Predicted { prediction: Prediction::of(&tree), included: 0, without_effect: 0 };
        let Predicted { prediction, included, without_effect } = self.prediction.get_or_insert_with(of_tree);
        drop(tree);

        // A link that is applied already, or that follows a failed one, fails its conditions here, too.
        for link in &self.links[*included..] {
            if let Some(transaction) = &link.transaction {
                _ = prediction.apply(transaction.clone());
            }
            *without_effect += usize::from(!prediction.is_ahead());
        }
        *included = self.links.len();
        prediction
    }
}

impl Turn {
    /// Takes the turn of the contended key at or above `used` without queuing, if it is free within microseconds.
    #[inline]
    pub(crate) fn barge(engine: &Engine, used: &Key) -> Barge {
        if engine.pipeline().takes_closures(engine) && engine.check_process().is_ok() {
            Self::lock_and_barge(engine, used)
        } else {
            Barge::Needless
        }
    }

    fn lock_and_barge(engine: &Engine, used: &Key) -> Barge {
        let pipeline = engine.pipeline();
        let state = pipeline.state.lock();
        let mut paths = iter::successors(Some(used.as_str()), |path| key::parent(path));
        let Some(ContendedKey { key, gate, .. }) = paths.find_map(|path| state.contended.get(path)) else {
            return Barge::Needless;
        };
        if state.must_wait(key) || state.has_opaque_link(key, &[]) || !engine.compares_content() {
            let queued = state.turns.find_contended(iter::once(used), None);
            return queued.cloned().map_or(Barge::Needless, Barge::Lost);
        }
        let (key, gate) = (key.clone(), gate.clone());
        drop(state);

        match waiting::spin_briefly(|| gate.try_enter()) {
            None => Barge::Lost(key),
            pass => Barge::Won(Self { pipeline: Arc::clone(pipeline), key, ticket: Ticket::default(), pass }),
        }
    }

    /// Waits until it is this caller's turn at `key`, and the chain may grow. If the caller `has_conflicted`, the key stays contended.
    pub(crate) async fn take(
        engine: &Engine,
        key: Key,
        has_conflicted: bool,
        deadline: Deadline,
    ) -> Result<Self, Error> {
        let mut turn =
            Self { pipeline: Arc::clone(engine.pipeline()), key, ticket: Ticket::default(), pass: None };
        let gate =
            poll_fn(|context| turn.poll_first(engine, has_conflicted, deadline, context.waker())).await?;
        turn.pass = Some(waiting::spin_briefly(|| gate.try_enter()).unwrap_or_else(|| gate.force()));
        loop {
            let (pause, oldest) = {
                let mut state = turn.pipeline.state.lock();
                state.settle();
                (state.pause_of(&turn.key), state.links.first().filter(|_| state.is_full()).cloned())
            };
            match (pause, oldest) {
                (Some(end), _) => engine.timers().sleep(Clock::until(end)).await?,
                (None, Some(link)) => poll_fn(|context| link.poll_end(context.waker())).await,
                (None, None) => return Ok(turn),
            }
            engine.check_deadline(deadline)?;
        }
    }

    /// Completes with the gate of the key once this caller is the first of its queue.
    fn poll_first(
        &mut self,
        engine: &Engine,
        has_conflicted: bool,
        deadline: Deadline,
        waker: &Waker,
    ) -> Poll<Result<Gate, Error>> {
        engine.check_deadline(deadline)?;
        let mut state = self.pipeline.state.lock();
        // Without a timer, a stalled caller would block the others forever.
        self.pipeline.ensure_tick(&mut state, engine.timers())?;

        let has_bursts = engine.is_member() || engine.is_mirror();
        let new_key = || ContendedKey {
            key: self.key.clone(),
            gate: Gate::default(),
            pacer: Pacer::new(has_bursts, ids::random()),
            is_busy: true,
        };
        state.contended.entry(self.key.clone()).or_insert_with(new_key).is_busy |= has_conflicted;
        self.pipeline.is_active.store(true, Ordering::Release);

        let is_first = state.turns.enter(&self.key, &mut self.ticket, deadline, waker);
        if is_first { Poll::Ready(Ok(state.contended[&self.key].gate.clone())) } else { Poll::Pending }
    }

    pub(crate) fn has_queued(&self) -> bool {
        self.ticket != Ticket::default()
    }

    /// Returns the key whose queue this caller may pass, unless the first caller of that queue has forced the gate.
    fn passed_queue(&self) -> Option<&Key> {
        self.pass.as_ref()?.is_valid().then_some(&self.key)
    }

    /// Keeps other threads from writing `keys` until the turn ends, but for no longer than [`HOLD_MAX`] from now.
    pub(crate) fn hold(&self, keys: &[Key]) {
        self.hold_for(keys, HOLD_MAX);
    }

    fn hold_for(&self, keys: &[Key], limit: Duration) {
        if keys.is_empty() {
            return;
        }
        let mut state = self.pipeline.state.lock();
        state.holds.retain(|hold| hold.ticket != self.ticket);
        let (until, thread) = (Clock::deadline(limit), thread::current().id());
        state.holds.push(Hold { ticket: self.ticket, keys: keys.to_vec(), until, thread });
    }

    /// Returns the tree as it will be after the writes in flight.
    pub(crate) fn predict(&self, engine: &Engine) -> Prediction {
        let mut state = self.pipeline.state.lock();
        state.settle();
        let prediction = state.predict(engine).clone();
        // The key of a caller that has barged may have calmed down since, and then no tick would free the tree.
        if state.contended.is_empty() {
            state.prediction = None;
        }
        prediction
    }

    /// Whether a write of this turn's key or of `held` is in flight whose effect is not predicted.
    pub(crate) fn has_opaque_link(&self, held: &[Key]) -> bool {
        self.pipeline.state.lock().has_opaque_link(&self.key, held)
    }

    /// Holds the keys `held`, and waits for the results of the writes to them, and to this turn's key, that are in flight.
    pub(crate) async fn drain(&self, held: &[Key]) {
        self.hold_for(held, DRAIN_HOLD_MAX);
        let links = Vec::from_iter(
            self.pipeline.state.lock().links.iter().filter(|link| link.concerns(&self.key, held)).cloned(),
        );
        for link in links.iter().rev() {
            poll_fn(|context| link.poll_end(context.waker())).await;
        }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.pass = None;
        if !self.has_queued() {
            return;
        }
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

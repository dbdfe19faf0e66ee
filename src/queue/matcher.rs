//! [`Matcher`]: decides which waiting call of this store tries which task. This module uses no thread, clock or store.
//!
//! A call takes a task only while it is polled, and *reserves* it against the store's other calls until its write is done. A
//! call that is no longer polled must not strand a task, so [`Matcher::tick`] passes over it, and ends its reservation.

use std::collections::BTreeMap;
use std::task::Waker;

use foldhash::HashMap;

use super::line::{Decoder, Line, Place};
use super::races::Races;
use crate::base::model::ids::Timestamp;
use crate::state::tree::Transaction;

/// A call that is polled at all is polled within this many ticks.
const TICKS_TO_STALL: u32 = 2;

/// A write has a result within this many ticks.
const TICKS_TO_WRITE: u32 = 120;

/// One call of `claim` or `try_claim`.
#[derive(Clone, Copy)]
pub(super) struct Call {
    /// Older calls have lower numbers.
    pub(super) number: u64,
    pub(super) decoder: Decoder,
    /// How often it has lost its reservation. It gets more time after that, in case its thread is merely busy.
    pub(super) stalls: u32,
}

pub(super) struct Matcher {
    pub(super) line: Line,
    pub(super) races: Races,
    /// The calls that wait for a task, by their numbers.
    sleepers: BTreeMap<u64, Sleeper>,
    reservations: BTreeMap<Place, Reservation>,
    /// Until when the sleepers leave the ready tasks to other stores.
    hesitates_until: Option<Timestamp>,
    /// Whether the last tick has passed over a sleeper.
    has_just_stalled: bool,
    /// Whether a sleeper may have been woken, and not been polled since.
    has_woken: bool,
}

struct Sleeper {
    decoder: Decoder,
    /// `None` once the call is woken.
    waker: Option<Waker>,
    ticks_awake: u32,
}

struct Reservation {
    call: Call,
    ticks: u32,
    /// Takes back the claim that the call has sent.
    undo: Option<Transaction>,
}

impl Matcher {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            line: Line::default(),
            races: Races::new(seed),
            sleepers: BTreeMap::new(),
            reservations: BTreeMap::new(),
            hesitates_until: None,
            has_just_stalled: false,
            has_woken: false,
        }
    }

    /// Reserves a task for `call`, which then no longer sleeps.
    pub(super) fn reserve(&mut self, call: Call, now: Timestamp) -> Option<Place> {
        let free = self.line.ready(call.decoder, now).filter(|place| !self.reservations.contains_key(place));
        let place = self.races.choose(free, now)?;
        self.reservations.insert(place, Reservation { call, ticks: 0, undo: None });
        Some(place)
    }

    /// Records how to take back the claim that `call` is about to send. Returns false if its reservation has ended.
    pub(super) fn set_undo(&mut self, place: Place, call: Call, undo: Transaction) -> bool {
        let own = self.reservations.get_mut(&place).filter(|held| held.call.number == call.number);
        own.map(|held| held.undo = Some(undo)).is_some()
    }

    /// Ends the reservation of `call`. Returns the write that takes back its claim, unless a tick has done that.
    pub(super) fn unreserve(&mut self, place: Place, call: Call) -> Option<Transaction> {
        self.reservations.get(&place).filter(|held| held.call.number == call.number)?;
        self.reservations.remove(&place)?.undo
    }

    /// Lets `call` wait for a task. Returns its former waker, which the caller must drop without a lock.
    pub(super) fn sleep(&mut self, call: Call, waker: Waker) -> Option<Waker> {
        let sleeper = Sleeper { decoder: call.decoder, waker: Some(waker), ticks_awake: 0 };
        self.sleepers.insert(call.number, sleeper)?.waker
    }

    /// Ends the sleep of `call`. Returns its waker as [`Matcher::sleep`] does.
    pub(super) fn leave(&mut self, call: Call) -> Option<Waker> {
        self.sleepers.remove(&call.number)?.waker
    }

    /// Returns the wakers of the calls that have waited longest, one for each free task.
    pub(super) fn wake(&mut self, now: Timestamp) -> Vec<Waker> {
        let called = self.sleepers_with_a_task(now);
        if called.is_empty() {
            self.hesitates_until = None;
        } else if *self.hesitates_until.get_or_insert_with(|| now.after(self.races.hesitation())) <= now {
            self.hesitates_until = None;
            self.has_woken = true;
            return Vec::from_iter(
                called.iter().filter_map(|call| self.sleepers.get_mut(call)?.waker.take()),
            );
        }
        Vec::new()
    }

    fn sleepers_with_a_task(&self, now: Timestamp) -> Vec<u64> {
        // The decoders that have refused no task see the same line.
        let mut lines = HashMap::default();
        let mut called = Vec::new();
        for (number, Sleeper { decoder, waker, .. }) in &self.sleepers {
            let own = Some(*decoder).filter(|decoder| self.line.has_refused(*decoder));
            let free = lines.entry(own).or_insert_with(|| {
                self.line.ready(*decoder, now).filter(|place| !self.reservations.contains_key(place))
            });
            match free.next() {
                Some(_) if waker.is_some() => called.push(*number),
                None if own.is_none() => break,
                _ => {}
            }
        }
        called
    }

    /// Returns when [`Matcher::wake`] has to be called even if nothing changes.
    pub(super) fn next_wake(&self, now: Timestamp) -> Option<Timestamp> {
        let due = self.line.next_due(now).filter(|_| !self.sleepers.is_empty());
        due.into_iter().chain(self.hesitates_until).min()
    }

    /// Whether a call could stall with a task.
    pub(super) fn needs_tick(&self) -> bool {
        self.has_woken || !self.reservations.is_empty()
    }

    /// Passes over the calls that are no longer polled. Returns the calls to wake, and the writes that take back claims.
    pub(super) fn tick(&mut self, now: Timestamp) -> (Vec<Waker>, Vec<Transaction>) {
        let count = self.sleepers.len();
        self.sleepers.retain(|_, sleeper| {
            sleeper.ticks_awake += u32::from(sleeper.waker.is_none());
            sleeper.ticks_awake < TICKS_TO_STALL
        });
        let has_stalled = self.sleepers.len() < count;

        // If the successor stalls too, a whole runtime probably has. Passing over one call for each tick would take too long.
        let mut woken = if has_stalled && self.has_just_stalled { self.wake_all() } else { Vec::new() };
        self.has_just_stalled = has_stalled;

        let line = &self.line;
        let stalled = self.reservations.extract_if(.., |place, held| {
            held.ticks += 1;
            let is_writing = held.undo.is_some() && line.has_place(*place);
            let patience = TICKS_TO_STALL.saturating_mul(2_u32.saturating_pow(held.call.stalls));
            held.ticks >= if is_writing { TICKS_TO_WRITE.max(patience) } else { patience }
        });
        let undone = Vec::from_iter(stalled.filter_map(|(_, held)| held.undo));

        // These calls are woken at the beginning of a tick, so one tick is enough for them.
        woken.extend(self.wake(now));
        self.has_woken = false;
        for sleeper in self.sleepers.values_mut().filter(|sleeper| sleeper.waker.is_none()) {
            sleeper.ticks_awake = 1;
            self.has_woken = true;
        }
        (woken, undone)
    }

    /// Returns all sleepers, and the writes that take back all claims which no worker has received.
    pub(super) fn close(&mut self) -> (Vec<Waker>, Vec<Transaction>) {
        let undone = std::mem::take(&mut self.reservations).into_values().filter_map(|held| held.undo);
        (self.wake_all(), undone.collect())
    }

    fn wake_all(&mut self) -> Vec<Waker> {
        self.sleepers.values_mut().filter_map(|sleeper| sleeper.waker.take()).collect()
    }
}

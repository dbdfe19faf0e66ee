//! [`Matcher`]: decides which waiting call of this store tries which task. This module uses no thread, clock or store.
//!
//! A call takes a task only while it is polled, and *reserves* it against the store's other calls until its write is done. A
//! call that is no longer polled must not strand a task, so [`Matcher::tick`] passes over it, and ends its reservation.

use std::collections::BTreeMap;
use std::task::Waker;

use foldhash::HashMap;

use super::layout::SentClaim;
use super::line::{Decoder, Line, Place};
use super::races::Races;
use crate::base::model::ids::Timestamp;
use crate::state::tree::Transaction;

/// A call that is polled at all is polled within this many ticks.
const TICKS_TO_STALL: u32 = 2;

/// A write has a result within this many ticks.
const TICKS_TO_WRITE: u32 = 120;

/// Further calls wait until one of this many claims has reached its worker. Thousands of claims at once could take longer than
/// the request timeout, and their repetitions would then keep each finish from getting through.
pub(super) const CLAIMS_IN_FLIGHT_MAX: usize = 64;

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
    asleep: BTreeMap<u64, (Decoder, Waker)>,
    asleep_by_decoder: HashMap<Decoder, usize>,
    /// The calls that were woken and have not been polled since, each with the ticks since then. A task is kept for each.
    woken: BTreeMap<u64, u32>,
    reservations: BTreeMap<Place, Reservation>,
    /// Until when the sleeping calls leave the ready tasks to other stores.
    hesitates_until: Option<Timestamp>,
    /// Whether the last tick has passed over a woken call.
    has_just_stalled: bool,
}

struct Reservation {
    call: Call,
    /// The ticks during which the call could have been polled.
    idle_ticks: u32,
    /// The ticks during which its claim was on its way.
    write_ticks: u32,
    sent: Option<SentClaim>,
}

impl Matcher {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            line: Line::default(),
            races: Races::new(seed),
            asleep: BTreeMap::new(),
            asleep_by_decoder: HashMap::default(),
            woken: BTreeMap::new(),
            reservations: BTreeMap::new(),
            hesitates_until: None,
            has_just_stalled: false,
        }
    }

    /// Reserves a task for `call`.
    pub(super) fn reserve(&mut self, call: Call, now: Timestamp) -> Option<Place> {
        let place = self.races.choose(self.line.ready(call.decoder, now), now)?;
        self.line.reserve(place);
        self.reservations.insert(place, Reservation { call, idle_ticks: 0, write_ticks: 0, sent: None });
        Some(place)
    }

    pub(super) fn claims_in_flight(&self) -> usize {
        self.reservations.len()
    }

    pub(super) fn is_reserved(&self, ticket_number: u64) -> bool {
        self.reservations.keys().any(|(_, number)| *number == ticket_number)
    }

    pub(super) fn has_sleeping_calls(&self) -> bool {
        !self.asleep.is_empty()
    }

    /// Returns how many more claims may be sent now.
    pub(super) fn room(&self) -> usize {
        CLAIMS_IN_FLIGHT_MAX.saturating_sub(self.claims_in_flight())
    }

    /// Records the claim that `call` is about to send. Returns false if its reservation has ended.
    pub(super) fn note_sent(&mut self, place: Place, call: Call, sent: SentClaim) -> bool {
        let own = self.reservations.get_mut(&place).filter(|held| held.call.number == call.number);
        own.map(|held| held.sent = Some(sent)).is_some()
    }

    /// Ends the reservation of `call`. Returns false if it has ended before.
    pub(super) fn unreserve(&mut self, place: Place, call: Call) -> bool {
        let is_own = self.reservations.get(&place).is_some_and(|held| held.call.number == call.number);
        if is_own {
            self.reservations.remove(&place);
            self.line.unreserve(place);
        }
        is_own
    }

    /// Lets `call` wait for a task. It must have [left](Matcher::leave) its last wait.
    pub(super) fn sleep(&mut self, call: Call, waker: Waker) {
        self.asleep.insert(call.number, (call.decoder, waker));
        *self.asleep_by_decoder.entry(call.decoder).or_default() += 1;
    }

    /// Ends the wait of the call with this `number`. Returns its waker, which the caller must drop without a lock.
    pub(super) fn leave(&mut self, number: u64) -> Option<Waker> {
        self.woken.remove(&number);
        let (decoder, waker) = self.asleep.remove(&number)?;
        match self.asleep_by_decoder.get_mut(&decoder) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(self.asleep_by_decoder.remove(&decoder)),
        }
        Some(waker)
    }

    /// Returns the wakers of the calls that have waited longest, one for each free task.
    pub(super) fn wake(&mut self, now: Timestamp) -> Vec<Waker> {
        let called = self.calls_with_a_task(now);
        if !called.is_empty()
            && *self.hesitates_until.get_or_insert_with(|| now + self.races.hesitation()) > now
        {
            return Vec::new();
        }
        self.hesitates_until = None;
        self.wake_calls(&called)
    }

    fn calls_with_a_task(&self, now: Timestamp) -> Vec<u64> {
        let mut called = Vec::new();
        let room = self.room().saturating_sub(self.woken.len());
        if room == 0 {
            return called;
        }

        // The decoders that have refused no task share a line, which includes the tasks of all other lines.
        let mut lines = HashMap::default();
        let mut hopeful = self.asleep.len();
        for (number, (decoder, _)) in &self.asleep {
            let own = Some(*decoder).filter(|decoder| self.line.has_refused(*decoder));
            let line = lines
                .entry(own)
                .or_insert_with(|| Some(self.line.ready(*decoder, now).skip(self.woken.len())));
            match line.as_mut().map(Iterator::next) {
                Some(Some(_)) => called.push(*number),
                Some(None) if own.is_none() => break,
                Some(None) => {
                    *line = None;
                    hopeful -= self.asleep_by_decoder[decoder];
                }
                None => {}
            }
            if hopeful == 0 || called.len() == room {
                break;
            }
        }
        called
    }

    fn wake_calls(&mut self, numbers: &[u64]) -> Vec<Waker> {
        let wakers = Vec::from_iter(numbers.iter().filter_map(|number| self.leave(*number)));
        self.woken.extend(numbers.iter().map(|number| (*number, 0)));
        wakers
    }

    fn wake_all(&mut self) -> Vec<Waker> {
        self.wake_calls(&Vec::from_iter(self.asleep.keys().copied()))
    }

    /// Returns when [`Matcher::wake`] has to be called even if nothing changes.
    pub(super) fn next_wake(&self, now: Timestamp) -> Option<Timestamp> {
        let due = self.line.next_due(now).filter(|_| self.has_sleeping_calls());
        due.into_iter().chain(self.hesitates_until).min()
    }

    /// Whether a call could stall with a task.
    pub(super) fn needs_tick(&self) -> bool {
        !self.woken.is_empty() || !self.reservations.is_empty()
    }

    /// Passes over the calls that are no longer polled. Returns the calls to wake, and the writes that take back claims.
    pub(super) fn tick(&mut self, now: Timestamp) -> (Vec<Waker>, Vec<Transaction>) {
        let stalled = self.reservations.extract_if(.., |place, held| {
            let is_writing =
                held.sent.is_some() && self.line.has_place(*place) && held.write_ticks < TICKS_TO_WRITE;
            *if is_writing { &mut held.write_ticks } else { &mut held.idle_ticks } += 1;
            held.idle_ticks >= TICKS_TO_STALL.saturating_mul(2_u32.saturating_pow(held.call.stalls))
        });
        let mut undone = Vec::new();
        for (place, held) in Vec::from_iter(stalled) {
            self.line.unreserve(place);
            undone.extend(held.sent.as_ref().map(SentClaim::undo));
        }

        let count = self.woken.len();
        self.woken.retain(|_, ticks| *ticks + 1 < TICKS_TO_STALL);
        let has_stalled = self.woken.len() < count;

        // If the successor stalls too, a whole runtime probably has. Passing over one call for each tick would take too long.
        let wakers = if has_stalled && self.has_just_stalled { self.wake_all() } else { self.wake(now) };
        self.has_just_stalled = has_stalled;
        self.woken.values_mut().for_each(|ticks| *ticks += 1);
        (wakers, undone)
    }

    /// Returns all sleeping calls, and the writes that take back all claims which no worker has received.
    pub(super) fn close(&mut self) -> (Vec<Waker>, Vec<Transaction>) {
        let undone =
            std::mem::take(&mut self.reservations).into_values().filter_map(|held| Some(held.sent?.undo()));
        (self.wake_all(), undone.collect())
    }
}

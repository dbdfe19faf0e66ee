//! A million timers: insert, move and expire.

use std::time::Instant;

use super::MILLION;
use crate::baselines::{Heap, Wheel};
use crate::shared::keys::Random;
use crate::shared::table::{Table, Unit};
use crate::shared::turns::{Turn, in_warm_turns};
use crate::{Bench, Result, subject, thresholds};

/// Deadlines are spread over this time, in milliseconds.
const SPAN_MS: u64 = 600_000;

/// Milliseconds between two calls of `expire`.
const STEP_MS: u64 = 10;

/// A collection of timers. Their numbers start at 0, in the order of the inserts.
pub(crate) trait Timers {
    fn insert(&mut self, timer: u32, deadline: u64);
    fn move_to(&mut self, timer: u32, deadline: u64);
    /// Removes the timers that are due at `now`. Returns their number.
    fn expire(&mut self, now: u64) -> usize;
    /// Returns the number of entries, including stale ones.
    fn entries(&self) -> usize;
}

impl Timers for Wheel {
    fn insert(&mut self, timer: u32, deadline: u64) {
        Self::insert(self, timer, deadline);
    }

    fn move_to(&mut self, timer: u32, deadline: u64) {
        Self::move_to(self, timer, deadline);
    }

    fn expire(&mut self, now: u64) -> usize {
        Self::expire(self, now)
    }

    fn entries(&self) -> usize {
        self.len()
    }
}

impl Timers for Heap {
    fn insert(&mut self, timer: u32, deadline: u64) {
        Self::insert(self, timer, deadline);
    }

    fn move_to(&mut self, timer: u32, deadline: u64) {
        Self::move_to(self, timer, deadline);
    }

    fn expire(&mut self, now: u64) -> usize {
        Self::expire(self, now)
    }

    fn entries(&self) -> usize {
        self.len()
    }
}

/// Nanoseconds per timer for insert, move and expire, their sum, and entries per timer after the moves.
type Measured = [f64; 5];

pub(super) fn timers(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let deadlines = Deadlines::new();
    let turns: [Turn<'_, 5>; 3] = [
        Box::new(|| deadlines.play(&mut Wheel::default())),
        Box::new(|| deadlines.play(&mut Heap::default())),
        Box::new(|| deadlines.play(&mut subject::timer_wheel())),
    ];
    let [wheel, heap, spinney] = in_warm_turns(bench.rounds, turns)?;

    for (place, doing) in ["insert", "move", "expire"].into_iter().enumerate() {
        table
            .add(format!("1M TTLs: {doing}, each"), Unit::Nanoseconds, &spinney[place])
            .baseline("a minimal wheel", &wheel[place])
            .threshold(thresholds::TIMER_BESIDE_WHEEL);
    }
    let [.., sum, entries] = spinney;
    let [.., heap_sum, heap_entries] = heap;
    table
        .add("1M TTLs: insert, move and expire, each", Unit::Nanoseconds, &sum)
        .baseline("a binary heap", &heap_sum)
        .threshold(thresholds::TIMER_BESIDE_HEAP);
    table
        .add("1M TTLs: entries per TTL after a refresh", Unit::Plain, &entries)
        .baseline("a binary heap", &heap_entries)
        .threshold(thresholds::TIMER_ENTRIES);
    Ok(())
}

/// Deadlines for all contestants, generated before the measurement.
struct Deadlines {
    first: Vec<u64>,
    /// Later deadlines, for the moves. Timers move in the order of the inserts, as they do when clients
    /// refresh their keys at intervals.
    second: Vec<u64>,
}

impl Deadlines {
    fn new() -> Self {
        let mut random = Random::new(1);
        let mut draw = |from| (0..MILLION).map(|_| from + random.below(SPAN_MS)).collect();
        Self { first: draw(1), second: draw(SPAN_MS + 1) }
    }

    fn play(&self, timers: &mut dyn Timers) -> Result<Measured> {
        let insert = nanoseconds_a_timer(|| {
            for (timer, &deadline) in self.first.iter().enumerate() {
                timers.insert(timer as u32, deadline);
            }
        });
        let refresh = nanoseconds_a_timer(|| {
            for (timer, &deadline) in self.second.iter().enumerate() {
                timers.move_to(timer as u32, deadline);
            }
        });
        let entries = timers.entries() as f64 / MILLION as f64;
        let mut expired = 0;
        let expire = nanoseconds_a_timer(|| {
            for now in (STEP_MS..=2 * SPAN_MS + STEP_MS).step_by(STEP_MS as usize) {
                expired += timers.expire(now);
            }
        });
        if expired != MILLION {
            return Err(format!("{expired} of {MILLION} timers expired").into());
        }
        Ok([insert, refresh, expire, insert + refresh + expire, entries])
    }
}

fn nanoseconds_a_timer(work: impl FnOnce()) -> f64 {
    let start = Instant::now();
    work();
    start.elapsed().as_nanos() as f64 / MILLION as f64
}

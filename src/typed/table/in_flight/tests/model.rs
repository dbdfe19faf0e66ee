//! A seeded model of one entry. Callers start, poll and put aside their writes, while another writer changes the shape.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Wake, Waker};

use crate::base::model::key::Key;
use crate::base::model::random::Random;
use crate::error::Error;
use crate::test_sizes::{quick_and_long, seeds};
use crate::typed::table::in_flight::{Shape, WriteOutcome, WritesInFlight};

const SHAPES: [Shape; 3] = [Shape::Missing, Shape::File, Shape::Directory];

struct IsWoken(AtomicBool);

impl Wake for IsWoken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

struct Caller {
    number: u64,
    /// `Missing` for a removal.
    leaves: Shape,
    is_woken: Arc<IsWoken>,
}

struct World {
    seed: u64,
    random: Random,
    key: Key,
    writes: WritesInFlight,
    callers: Vec<Caller>,
    /// The sent writes: their number, what they expect, and what they leave.
    log: VecDeque<(u64, Shape, Shape)>,
    entry: Shape,
    /// The newest write that the log has applied.
    newest_applied: u64,
    /// Whether another writer or a failure can make an expectation wrong.
    is_disturbed: bool,
}

impl World {
    fn start(&mut self) {
        let leaves = *self.random.pick(&SHAPES);
        let started = self.writes.start(&self.key, leaves);
        assert_eq!(started.is_alone, self.callers.is_empty(), "seed {}", self.seed);
        self.log.push_back((started.number, started.expected.unwrap_or(self.entry), leaves));
        self.callers.push(Caller {
            number: started.number,
            leaves,
            is_woken: Arc::new(IsWoken(true.into())),
        });
    }

    fn apply_next(&mut self) {
        let Some((number, expected, leaves)) = self.log.pop_front() else { return };
        let fits = match expected {
            _ if leaves == Shape::Missing => true,
            Shape::Directory => self.entry != Shape::Missing,
            Shape::Missing | Shape::File => self.entry != Shape::Directory,
        };
        assert!(fits || self.is_disturbed, "seed {}: an undisturbed write is sent twice", self.seed);

        let outcome = if self.is_disturbed && self.random.one_in(8) {
            WriteOutcome::Failed(Error::Busy)
        } else if fits {
            assert!(number > self.newest_applied, "seed {}: write {number} undoes a later one", self.seed);
            self.newest_applied = number;
            WriteOutcome::Applied {
                has_existed: std::mem::replace(&mut self.entry, leaves) != Shape::Missing,
            }
        } else {
            WriteOutcome::WrongShape(self.entry)
        };
        self.writes.complete(&self.key, number, outcome).wake();
    }

    /// Polls a caller if it was woken. Returns true if its write has ended.
    fn poll(&mut self, position: usize) -> bool {
        let Caller { number, leaves, is_woken } = &self.callers[position];
        if !is_woken.0.swap(false, Ordering::Relaxed) {
            return false;
        }
        let Poll::Ready(outcome) = self.writes.poll(&self.key, *number, &Waker::from(Arc::clone(is_woken)))
        else {
            return false;
        };

        match outcome {
            WriteOutcome::WrongShape(found) => {
                self.log.push_back((*number, found, *leaves));
                is_woken.wake_by_ref();
                return false;
            }
            WriteOutcome::Applied { .. } => {
                assert!(*number <= self.newest_applied, "seed {}: write {number} is lost", self.seed);
            }
            WriteOutcome::Failed(_) => {}
        }
        self.writes.end(&self.key, *number).wake();
        self.callers.remove(position);
        true
    }
}

fn writes_keep_their_order_and_end(count: u64) {
    for seed in seeds(0..count) {
        let mut world = World {
            seed,
            random: Random::new(seed),
            key: Key::from_canonical("/table/entry"),
            writes: WritesInFlight::default(),
            callers: Vec::new(),
            log: VecDeque::new(),
            entry: Shape::Missing,
            newest_applied: 0,
            is_disturbed: seed % 4 != 0,
        };
        for _ in 0..60 {
            match world.random.below(8) {
                0 | 1 => world.start(),
                2 | 3 => world.apply_next(),
                4 if world.is_disturbed => world.entry = *world.random.pick(&SHAPES),
                _ if !world.callers.is_empty() => {
                    let position = world.random.index(world.callers.len());
                    world.poll(position);
                }
                _ => {}
            }
        }

        // Each write has to end while no other is polled.
        while !world.callers.is_empty() {
            let position = world.random.index(world.callers.len());
            let has_ended = (0..200).any(|_| {
                world.apply_next();
                world.poll(position)
            });
            assert!(has_ended, "seed {seed}: a write hangs");
        }
        assert!(world.writes.by_entry.is_empty(), "seed {seed}");
    }
}

quick_and_long!(writes_keep_their_order_and_end, 500, 20_000);

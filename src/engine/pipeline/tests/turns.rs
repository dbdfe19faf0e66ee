//! A seeded model of one queue. Callers arrive, finish, are cancelled, or are put aside and never polled again.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};

use crate::base::model::key::Key;
use crate::base::model::random::Random;
use crate::engine::pipeline::turns::{STALL_TICKS, Ticket, TurnQueues};
use crate::test_sizes::{quick_and_long, seeds};

struct IsWoken(AtomicBool);

impl Wake for IsWoken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

struct Caller {
    ticket: Ticket,
    is_woken: Arc<IsWoken>,
    has_turn: bool,
}

struct World {
    key: Key,
    queues: TurnQueues,
    /// The callers that are still polled, in the order of their arrival.
    callers: Vec<Caller>,
}

impl World {
    fn poll_woken_callers(&mut self) {
        for Caller { ticket, is_woken, has_turn } in &mut self.callers {
            if is_woken.0.swap(false, Ordering::Relaxed) {
                *has_turn = self.queues.enter(&self.key, ticket, None, &Waker::from(Arc::clone(is_woken)));
            }
        }
    }

    fn end(&mut self, position: usize) {
        let caller = self.callers.remove(position);
        self.queues.leave(&self.key, caller.ticket).into_iter().for_each(Waker::wake);
    }
}

fn turns_are_fair_and_stalled_callers_cost_one_wait_together(count: u64) {
    for seed in seeds(0..count) {
        let mut random = Random::new(seed);
        let key = Key::from_canonical("/table");
        let mut world = World { key, queues: TurnQueues::default(), callers: Vec::new() };
        let mut stalled = Vec::new();

        for _ in 0..40 {
            if world.callers.is_empty() || random.below(5) < 3 {
                let is_woken = Arc::new(IsWoken(true.into()));
                world.callers.push(Caller { ticket: Ticket::default(), is_woken, has_turn: false });
            } else if seed % 2 == 1 && random.one_in(2) {
                stalled.push(world.callers.remove(random.index(world.callers.len())));
            } else {
                world.end(random.index(world.callers.len()));
            }
            world.poll_woken_callers();
            assert!(world.callers.iter().skip(1).all(|caller| !caller.has_turn), "seed {seed}");
        }

        let mut ticks = 0;
        while !world.callers.is_empty() {
            assert!(
                world.queues.find_contended([&world.key.join("entry").unwrap()].into_iter(), None).is_some()
            );
            if world.callers[0].has_turn {
                world.end(0);
            } else {
                ticks += 1;
                assert!(
                    !stalled.is_empty() && ticks <= STALL_TICKS + 1,
                    "seed {seed}: a caller waits too long"
                );
                assert!(world.queues.has_queue(&world.key), "seed {seed}: the timer has stopped");
                world.queues.tick(|_| false).into_iter().for_each(Waker::wake);
            }
            world.poll_woken_callers();
        }

        for caller in stalled {
            world.queues.leave(&world.key, caller.ticket);
        }
        assert!(world.queues.find_contended([&world.key].into_iter(), None).is_none(), "seed {seed}");
    }
}

quick_and_long!(turns_are_fair_and_stalled_callers_cost_one_wait_together, 200, 5_000);

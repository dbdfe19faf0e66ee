//! A seeded model of stores that all want one key for ever. A burst succeeds if no other has been applied since its store last saw the log.

use std::time::Duration;

use crate::base::model::random::Random;
use crate::engine::Clock;
use crate::engine::pipeline::pacer::{Pacer, Trip};
use crate::test_sizes::{quick_and_long, seeds};

/// The time from the leader's log to its result, in steps. A step stands for 20 microseconds.
const COMMIT_STEPS: u32 = 50;
const STEP: Duration = Duration::from_micros(20);
const STEPS: u32 = 100_000;

struct Burst {
    sent: u32,
    /// The number of successful bursts that its store had seen.
    seen: usize,
    arrives: u32,
    is_won: Option<bool>,
}

/// Returns the share of each store in the bursts that a lone store without pauses could commit. A store is `distance` steps from
/// the leader. The first one has `has_bursts`, or is standalone and sees the results of the others.
fn shares(seed: u64, distances: &[u32], has_bursts: bool) -> Vec<f64> {
    let mut random = Random::new(seed);
    let start = Clock::instant();
    let time = |step| start + STEP * step;
    let mut pacers = Vec::from_iter(
        (0..distances.len()).map(|store| Pacer::new(has_bursts || store > 0, random.next_u64())),
    );
    let mut bursts = Vec::from_iter(distances.iter().map(|_| None::<Burst>));
    let mut wins = vec![0_u32; distances.len()];
    let mut commits = Vec::new();

    for now in 0..STEPS {
        for (store, distance) in distances.iter().enumerate() {
            match &mut bursts[store] {
                None if pacers[store].pause(|| time(now)).is_none() => {
                    let seen = commits.partition_point(|commit| commit + distance <= now);
                    let arrives = now + distance + random.between(1, 10);
                    bursts[store] = Some(Burst { sent: now, seen, arrives, is_won: None });
                }
                Some(burst) if now == burst.arrives => {
                    burst.is_won = Some(burst.seen == commits.len());
                    commits.extend(burst.is_won.filter(|is_won| *is_won).map(|_| now + COMMIT_STEPS));
                }
                Some(Burst { sent, arrives, is_won: Some(is_won), .. }) => {
                    let trip = Trip {
                        sent: time(*sent),
                        done: time(now),
                        has_conflicted: !*is_won,
                        is_chained: true,
                    };
                    if now == *arrives + COMMIT_STEPS && store > 0 && !has_bursts {
                        pacers[0].note_client(trip);
                    }
                    if now == *arrives + COMMIT_STEPS + distance {
                        pacers[store].note_own(trip);
                        wins[store] += u32::from(*is_won);
                        bursts[store] = None;
                    }
                }
                _ => {}
            }
        }
    }
    Vec::from_iter(wins.into_iter().map(|wins| f64::from(wins * (COMMIT_STEPS + 5)) / f64::from(STEPS)))
}

fn no_store_starves_and_the_key_is_rarely_idle(count: u64) {
    for seed in seeds(0..count) {
        for (distances, has_bursts, share_min, total_min) in [
            (&[0][..], false, 1.0, 0.9),
            (&[0], true, 1.0, 0.45),
            (&[0, 10], true, 0.3, 0.35),
            (&[0, 10, 10], true, 0.2, 0.4),
            (&[0, 10, 10, 25], true, 0.05, 0.4),
            (&[0, 10, 10, 10, 10, 25, 25, 25], true, 0.01, 0.4),
            (&[0, 25], false, 0.05, 0.5),
            (&[0, 500], false, 0.002, 0.3),
        ] {
            let shares = shares(seed, distances, has_bursts);
            let total = shares.iter().sum::<f64>();
            let is_fair = shares.iter().all(|share| share / total >= share_min);
            assert!(is_fair && total >= total_min, "seed {seed}: {distances:?}: {shares:?}");
        }
    }
}

quick_and_long!(no_store_starves_and_the_key_is_rarely_idle, 1, 30);

#[test]
fn a_client_that_always_conflicts_stops_a_store_for_half_of_the_time_at_most() {
    let start = Clock::instant();
    let mut pacer = Pacer::new(false, 0);
    let is_paused = |step: &u32| {
        let now = start + Duration::from_micros(100) * *step;
        pacer.note_client(Trip { sent: now, done: now, has_conflicted: true, is_chained: false });
        pacer.pause(|| now).is_some()
    };
    assert!((0..100_000).filter(is_paused).count() < 53_000);
}

#[test]
fn a_lone_caller_stops_pausing_soon_after_a_conflict() {
    let start = Clock::instant();
    let mut pacer = Pacer::new(true, 0);
    let is_paused = |call: &u32| {
        let sent = start + Duration::from_secs(1) * *call;
        let done = sent + Duration::from_millis(1);
        pacer.note_own(Trip { sent, done, has_conflicted: *call == 0, is_chained: false });
        pacer.pause(|| done).is_some()
    };
    assert!((0..1_000).filter(is_paused).count() < 30);
}

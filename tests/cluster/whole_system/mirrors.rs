//! Runs in which mirrors have the same clients as the members, and faults of their own.

use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::Duration;

use spinney::testing::Mirror;

use super::nemesis::{Fault, Nemesis};
use super::{MEMBERS, MIRRORS, REQUEST_TIMEOUT, Run, faults_of, run_clients};
use crate::support::{Random, run_seeds_in_parallel, seeds};

/// Maximum time for which a mirror is partitioned. It is longer than the TTL of its locks.
const ISOLATION_MAX: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
enum AnyFault {
    OfMember(Fault),
    /// A mirror is partitioned for this time.
    Isolation(Duration),
    /// A mirror is killed, and another one takes its place.
    Replacement,
}

fn connect(run: &Run) -> Mirror {
    let mut mirror = None;
    run.wait_until("a mirror connects", || {
        mirror = run.cluster.mirror_with(|connector| connector.request_timeout(REQUEST_TIMEOUT)).ok();
        mirror.is_some()
    });
    mirror.unwrap()
}

fn run(seed: u64, faults: &[AnyFault]) {
    let run = Run::start(seed);
    let mut mirrors = [(); MIRRORS].map(|()| connect(&run));
    run.mirrors.lock().unwrap().extend(mirrors.iter().map(Mirror::store));
    let mut nemesis = Nemesis { run: &run, random: Random::new(!seed) };
    run_clients(&run, faults, |fault| {
        let number = nemesis.random.below(MIRRORS as u64) as usize;
        match fault {
            AnyFault::OfMember(fault) => nemesis.inject(fault),
            AnyFault::Isolation(time) => {
                mirrors[number].isolate();
                sleep(time);
                run.cluster.heal();
            }
            AnyFault::Replacement => {
                mirrors[number].kill();
                mirrors[number] = connect(&run);
                run.mirrors.lock().unwrap()[number] = mirrors[number].store();
                run.restarts[MEMBERS + number].fetch_add(1, Ordering::SeqCst);
            }
        }
    });
}

#[test]
#[ignore = "long"]
fn many_faults_break_no_invariant_of_mirrors() {
    // Servers and links of mirrors take CPU time, too.
    const RUNS_AT_ONCE: u64 = 2;
    let seeds = seeds(1..5);
    for first in seeds.clone().step_by(RUNS_AT_ONCE as usize) {
        run_seeds_in_parallel(first..seeds.end.min(first + RUNS_AT_ONCE), |seed| {
            let mut random = Random::new(seed << 32);
            let draw = |fault| match random.below(6) {
                0 => AnyFault::Replacement,
                1 | 2 => AnyFault::Isolation(ISOLATION_MAX * random.below(100) as u32 / 100),
                _ => AnyFault::OfMember(fault),
            };
            run(seed, &faults_of(seed).into_iter().map(draw).collect::<Vec<_>>());
        });
    }
}

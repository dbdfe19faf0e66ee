//! Rolling restarts while clients write.

use super::cluster::{Cluster, spinney, url};
use super::counters::{self, COUNTERS};
use super::watchers::WatchedChange;
use crate::own::run;
use crate::servers::LONG_TIMEOUTS;
use crate::support::wait_until;

/// Number of acknowledged writes to wait for after each step.
const PROGRESS: usize = 100;

#[test]
#[ignore = "long"]
fn writes_are_applied_once_during_a_rolling_restart() {
    restart_each(&mut Cluster::of_three(&[]), 2, |_, _| {});
}

/// The client sorts the members by their URLs, so the one that is away here comes first.
#[test]
#[ignore = "long"]
fn commands_work_while_the_first_member_is_away() {
    let cluster = Cluster::of_three(&[]);
    let mut members = [0, 1, 2];
    members.sort_by_key(|&member| url(cluster.members[member].clients));
    let [away, contacted, other] = members;
    // Like a machine that is switched off, a stopped process does not even refuse connections.
    cluster.signal(away, "STOP");
    wait_until("the others have a leader", || cluster.set(contacted, "/a", "1"));

    for words in [&["rm", "/a"][..], &["mk", "/a", "2"], &["mkdir", "/b"]] {
        succeed(&cluster, contacted, words);
    }
    succeed(&cluster, contacted, &["member", "transfer", &cluster.members[other].name]);
}

/// Runs a command at a member, and returns its output.
fn succeed(cluster: &Cluster, member: usize, words: &[&str]) -> String {
    let endpoint = url(cluster.members[member].clients);
    let words = [&["--endpoints", &endpoint][..], &LONG_TIMEOUTS, words].concat();
    let (code, out, err) = run(spinney(), &words, "");
    assert_eq!(code, 0, "{words:?}: {err}");
    out
}

/// Restarts each member `rounds` times with this version while clients count, and calls `after_restart` after each
/// restart. Checks that each write is applied once, and returns all changes.
pub(super) fn restart_each(
    cluster: &mut Cluster,
    rounds: usize,
    mut after_restart: impl FnMut(&Cluster, usize),
) -> Vec<WatchedChange> {
    let (counted, changes) = counters::during(cluster, |cluster, load| {
        for member in (0..3).cycle().take(3 * rounds) {
            load.progress(PROGRESS, "before a restart");
            cluster.stop(member);
            load.progress(PROGRESS, "while a member is away");
            cluster.members[member].program = None;
            cluster.start(member, "new");
            cluster.wait_until_healthy();
            cluster.wait_until_no_problems(member);
            after_restart(cluster, member);
        }
        load.progress(PROGRESS, "after all");
        vec![0, 1, 2]
    });
    // Each restart may cost a client a few attempts.
    let failed = counters::check(&counted, &changes);
    assert!(failed <= rounds * 3 * COUNTERS * 5, "{failed} attempts failed");
    changes
}

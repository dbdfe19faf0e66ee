//! Disks that are slow or stall on a majority, and members whose event loop is busy.

use std::time::Duration;

use super::trio::{ELECTION, Trio};
use crate::support::slow_disk::Syncs;
use crate::support::wait_until;

#[test]
#[ignore = "long"]
fn all_members_name_the_stalled_disks_of_a_majority_until_they_work_again() {
    let trio = Trio::new();
    let leader = trio.leader();
    let followers = [(leader + 1) % 3, (leader + 2) % 3];
    followers.iter().for_each(|follower| trio.disks[*follower].set(Syncs::Blocked));
    assert!(trio.stores[leader].set("/a", "1").unwrap_err().may_have_applied());
    for follower in followers {
        let cause = format!("the disk of member n{} stalls", follower + 1);
        trio.wait_for_problem(leader, &cause);
        trio.wait_for_problem(follower, &format!("writes make no progress: {cause}"));
    }

    followers.iter().for_each(|follower| trio.disks[*follower].set(Syncs::Normal));
    let is_stalled = |n| trio.problems(n).iter().any(|problem| problem.contains("no progress"));
    wait_until("no member reports a stall", || !(0..3).any(is_stalled));
}

/// A blocked write to the log holds up the event loop, as a long entry does.
#[test]
#[ignore = "long"]
fn busy_members_keep_their_leader() {
    let trio = Trio::with(|builder| builder.request_timeout(Duration::from_secs(60)));
    let leader = trio.leader();
    let before = trio.leader_at(leader);
    for busy in [vec![leader], vec![(leader + 1) % 3, (leader + 2) % 3]] {
        busy.iter().for_each(|member| trio.disks[*member].set(Syncs::BlockedWithWrites));
        std::thread::scope(|scope| {
            scope.spawn(|| trio.stores[leader].set("/a", "1").unwrap());
            std::thread::sleep(ELECTION.1 + ELECTION.0 / 2);
            busy.iter().for_each(|member| trio.disks[*member].set(Syncs::Normal));
        });
        assert!(busy.iter().all(|member| trio.disks[*member].has_blocked_write()));
        assert_eq!([0, 1, 2].map(|n| trio.leader_at(n)), [before; 3]);
    }
}

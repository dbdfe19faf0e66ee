//! Exhaustive search: every order in which a few events can happen to a small cluster of cores.
//!
//! A budget (`exhaustive::Budget`) limits the number of elections, proposals, membership changes, crashes,
//! and lost or duplicated messages. Messages of one connection stay in order. An fsync may end at any time, and
//! a crash may lose any appends that were not fsynced. `cores` and the core itself check each state. States
//! that differ only in their timers are equal. So members campaign without pre-votes, and a member that gets
//! a vote request hears from no leader.
//!
//! Most searches run until no event is possible, and check that they did. The others stop after a number of
//! steps. `SPINNEY_DEPTH=N` adds N steps, and `SPINNEY_DEPTH=all` removes the limit, which takes minutes.
//! Each search prints the number of states, and checks that the events it is about have happened.

mod search;
mod steps;

use crate::support::quick_and_long;
use search::{Budget, ChangeKind, Scope, explore};
use spinney::cluster::LogIndex;

/// Three initial members whose disks fsync at once.
const THREE: Scope =
    Scope { members: 3, has_learner: false, budget: Budget::NONE, kinds: &[], slow_disks: 0, depth: None };

/// Two initial members, and a learner that keeps up.
const TWO_AND_A_LEARNER: Scope = Scope { members: 2, has_learner: true, ..THREE };

/// One event of each kind.
const ALL: Budget = Budget { elections: 1, changes: 1, crashes: 1, duplicates: 1, ..Budget::NONE };

#[test]
#[ignore = "long"]
fn elections_and_writes() {
    let budget = Budget { elections: 2, proposals: 1, losses: 1, ..Budget::NONE };
    let found = explore(&Scope { budget, depth: Some(11), ..THREE });
    assert!(found.leaders > 2 && found.committed > LogIndex::new(2));
}

#[test]
#[ignore = "long"]
fn a_crash_that_loses_unsynced_appends() {
    let budget = Budget { elections: 2, crashes: 1, ..Budget::NONE };
    let found = explore(&Scope { budget, slow_disks: 1, ..THREE });
    assert!(found.is_complete() && found.losing_crashes > 0 && found.restarts > 0 && found.leaders > 2);
}

#[test]
#[ignore = "long"]
fn a_crash_and_slow_disks() {
    let budget = Budget { elections: 2, proposals: 1, crashes: 1, ..Budget::NONE };
    let found = explore(&Scope { budget, slow_disks: 2, depth: Some(9), ..THREE });
    assert!(found.leaders > 1 && found.losing_crashes > 0);
}

#[test]
#[ignore = "long"]
fn a_crash_and_a_duplicated_message_during_a_write() {
    let budget = Budget { changes: 0, proposals: 1, ..ALL };
    let found = explore(&Scope { budget, ..THREE });
    assert!(found.is_complete() && found.restarts > 0 && found.duplicated > 0 && found.truncations > 0);
    assert!(found.leaders > 1 && found.committed > LogIndex::new(3));
}

#[test]
#[ignore = "long"]
fn a_duplicated_and_a_lost_message() {
    let budget = Budget { elections: 1, proposals: 2, losses: 1, duplicates: 1, ..Budget::NONE };
    let found = explore(&Scope { budget, depth: Some(8), ..THREE });
    assert!(found.duplicated > 0 && found.committed > LogIndex::new(2));
}

#[test]
#[ignore = "long"]
fn a_member_is_removed() {
    let budget = Budget { elections: 2, changes: 1, losses: 1, ..Budget::NONE };
    let found = explore(&Scope { budget, kinds: &[ChangeKind::Remove], depth: Some(10), ..THREE });
    assert!(found.leaders > 1 && found.changes_begun > 0);
}

#[test]
#[ignore = "long"]
fn a_member_is_removed_and_one_loses_unsynced_appends() {
    let budget = Budget { duplicates: 0, ..ALL };
    let found = explore(&Scope { budget, kinds: &[ChangeKind::Remove], slow_disks: 1, ..THREE });
    assert!(found.is_complete() && found.losing_crashes > 0 && found.truncations > 0);
    assert!(found.leaders > 2 && found.with_all_events > 0);
}

#[test]
#[ignore = "long"]
fn a_member_is_removed_and_a_message_duplicated() {
    let budget = Budget { crashes: 0, ..ALL };
    let found = explore(&Scope { budget, kinds: &[ChangeKind::Remove], ..THREE });
    assert!(found.is_complete() && found.duplicated > 0 && found.truncations > 0);
    assert!(found.leaders > 2 && found.with_all_events > 0);
}

#[test]
#[ignore = "long"]
fn a_member_is_removed_or_demoted_with_a_crash_and_a_duplicated_message() {
    // No member campaigns by itself, but a removed leader transfers the leadership.
    let budget = Budget { elections: 0, ..ALL };
    let found = explore(&Scope { budget, kinds: &[ChangeKind::Remove, ChangeKind::Demote], ..THREE });
    assert!(found.is_complete() && found.restarts > 0 && found.duplicated > 0 && found.with_all_events > 0);
    let found = explore(&Scope { budget: ALL, kinds: &[ChangeKind::Remove], depth: Some(7), ..THREE });
    assert!(found.restarts > 0 && found.duplicated > 0 && found.changes_begun > 0);
}

#[test]
#[ignore = "long"]
fn two_members_remove_one_or_add_one_with_all_events() {
    let two = Scope { members: 2, budget: ALL, ..THREE };
    let found = explore(&Scope { kinds: &[ChangeKind::Remove, ChangeKind::Demote], ..two });
    assert!(found.is_complete() && found.leaders > 2 && found.with_all_events > 0);
    let found = explore(&Scope { kinds: &[ChangeKind::Add], ..two });
    assert!(found.is_complete() && found.leaders > 1 && found.with_all_events > 0);
}

#[test]
#[ignore = "long"]
fn a_learner_is_promoted_with_a_crash_or_a_duplicated_message() {
    let scope = Scope { kinds: &[ChangeKind::Promote], ..TWO_AND_A_LEARNER };
    let found = explore(&Scope { budget: Budget { duplicates: 0, ..ALL }, ..scope });
    assert!(found.is_complete() && found.restarts > 0 && found.leaders > 1 && found.with_all_events > 0);
    let found = explore(&Scope { budget: Budget { crashes: 0, ..ALL }, ..scope });
    assert!(found.is_complete() && found.duplicated > 0 && found.leaders > 1 && found.with_all_events > 0);
}

#[test]
#[ignore = "long"]
fn a_learner_is_promoted_with_a_crash_and_a_duplicated_message() {
    let scope = Scope { kinds: &[ChangeKind::Promote], ..TWO_AND_A_LEARNER };
    let found = explore(&Scope { budget: Budget { elections: 0, ..ALL }, ..scope });
    assert!(found.is_complete() && found.restarts > 0 && found.duplicated > 0 && found.with_all_events > 0);
    let found = explore(&Scope { budget: ALL, depth: Some(11), ..scope });
    assert!(found.restarts > 0 && found.duplicated > 0 && found.leaders > 1);
}

#[test]
#[ignore = "long"]
fn a_disk_is_lost_with_what_was_written() {
    let budget = Budget { elections: 1, proposals: 1, disks: 1, ..Budget::NONE };
    let found = explore(&Scope { budget, ..THREE });
    assert!(found.is_complete() && found.lost_disks > 0 && found.bootstraps > 0 && found.truncations > 0);
    assert!(found.leaders > 1 && found.committed > LogIndex::new(3));
}

#[test]
#[ignore = "long"]
fn a_disk_is_lost_with_a_vote() {
    let budget = Budget { elections: 2, crashes: 1, disks: 1, ..Budget::NONE };
    let found = explore(&Scope { budget, depth: Some(13), ..THREE });
    assert!(found.lost_disks > 0 && found.bootstraps > 0 && found.restarts > 0 && found.leaders > 2);
}

#[test]
#[ignore = "long"]
fn snapshots_and_elections() {
    let budget = Budget { elections: 1, proposals: 1, losses: 2, snapshots: 1, ..Budget::NONE };
    let found = explore(&Scope { budget, depth: Some(10), ..THREE });
    assert!(found.leaders > 1 && found.committed > LogIndex::new(1));
}

/// Runs only the first steps, with one event of each kind.
fn the_first_steps_with_all_events(steps: usize) {
    let kinds = &[ChangeKind::Remove, ChangeKind::Demote];
    let found = explore(&Scope { budget: ALL, kinds, slow_disks: 1, depth: Some(steps), ..THREE });
    assert!(found.restarts > 0 && found.duplicated > 0 && found.changes_begun > 0);
}

quick_and_long!(the_first_steps_with_all_events, 3, 4);

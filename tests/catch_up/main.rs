//! A member catches up by a snapshot, because the others have reclaimed the log that it needs. The receiver and the
//! sender both crash during the transfer.
#![cfg(feature = "testing")]
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod process;
#[path = "../support/mod.rs"]
mod support;

use std::time::Duration;

use process::{Facts, LOG_BYTES, Processes};
use support::wait_until;

/// Number of writes while the member is down, and number of distinct keys that they change.
const WRITES: usize = 1_000_000;
const KEYS: usize = 400_000;

/// Delay of each chunk to the returning member, so that the transfer lasts long enough for a crash.
const DELAY: Duration = Duration::from_millis(15);

#[test]
#[ignore = "long"]
fn a_member_that_was_away_catches_up_though_the_log_is_gone_and_both_ends_crash() {
    let mut members = Processes::start();
    let leader = members.leader(&[0, 1, 2]);
    members.request(leader, "write before 1000 1000");
    let away = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    let before = members.facts(away).applied;
    members.kill(away);

    members.request(leader, &format!("write while {WRITES} {KEYS}"));
    for member in [leader, other] {
        let Facts { log_bytes, saved, .. } = members.facts(member);
        assert!(saved > before + 1000, "member {member} has not let go of the log: {saved} after {before}");
        let most = 4 * LOG_BYTES + u64::from(process::segment_bytes(member));
        assert!(log_bytes <= most, "the log of member {member} has {log_bytes} bytes, and {most} at most");
    }

    // The receiver crashes during the transfer.
    for member in [leader, other] {
        members.links.link(member, away).delay(DELAY);
    }
    let whole = members.snapshot_bytes(leader);
    members.begin_start(away);
    wait_until("a quarter of the snapshot", || members.received_bytes(away) >= whole / 4);
    members.kill(away);

    // The sender crashes during the transfer, and the next leader sends its own snapshot.
    members.begin_start(away);
    wait_until("half of the snapshot", || members.received_bytes(away) >= whole / 2);
    members.kill(leader);
    assert_eq!(members.leader(&[other]), other, "the other one does not have everything");
    members.links.heal();
    members.request(other, "write after 1000 1000");
    // By the time the returning member is open, it must have received all the writes that it missed.
    members.wait_until_open(away);
    assert!(members.facts(away).files >= 1000 + KEYS);

    members.start_member(leader);
    let digests = [0, 1, 2].map(|member| members.request(member, "digest"));
    assert!(digests.iter().all(|digest| *digest == digests[0]), "members differ: {digests:?}");
    let files = members.facts(away).files;
    assert_eq!(files, 2000 + KEYS, "something is missing");
}

//! A member that publishes an address where it does not listen.

use std::time::Duration;

use crate::support::addresses::free_addresses;
use crate::support::members::Members;
use crate::support::{wait_until, with_small_sizes};

#[test]
#[ignore = "long"]
fn the_leader_reports_the_address_of_a_member_that_needs_a_snapshot() {
    let timeout = Duration::from_secs(1);
    let mut members = Members::prepare(3, move |builder| {
        with_small_sizes(builder).log_bytes(1 << 16).request_timeout(timeout)
    });
    members.start_all();
    let leader = members.leader();
    let behind = (leader + 1) % 3;
    members.stores[behind] = None;
    let value = "x".repeat(4_000);
    for n in 0..200 {
        members.store(leader).set(format!("/{}", n % 3), &value).unwrap();
    }
    let (published, listening) = (members.listening[behind].to_string(), free_addresses(1)[0].to_string());
    let member = members.builder(behind).listen(listening).advertise(&published).open().unwrap();
    let reported = format!("needs a snapshot, but cannot be reached at its address, {published}: ");
    let reports =
        || members.running().any(|store| store.status().problems.iter().any(|it| it.contains(&reported)));
    wait_until("the leader reports the address", reports);
    drop(member);

    // At its address, the member catches up, and the problem is over.
    let member = members.open(behind);
    wait_until("the member has all writes", || member.get("/2").is_ok());
    wait_until("the problem is over", || !reports());
}

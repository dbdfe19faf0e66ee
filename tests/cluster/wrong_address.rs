//! A member that publishes an address where it does not listen.

use std::time::Duration;

use crate::support::addresses::free_addresses;
use crate::support::member_builders::MemberBuilders;
use crate::support::{make_leader, wait_until, with_small_sizes};

#[test]
#[ignore = "long"]
fn the_leader_reports_the_address_of_a_member_that_needs_a_snapshot() {
    let timeout = Duration::from_secs(1);
    let members = MemberBuilders::new(3, move |builder| {
        with_small_sizes(builder).log_bytes(1 << 16).request_timeout(timeout)
    });
    let mut stores = members.open_all();
    make_leader(&stores[0]);
    let behind = 2;
    drop(stores.remove(behind));
    let value = "x".repeat(4_000);
    for n in 0..200 {
        stores[0].set(format!("/{}", n % 3), &value).unwrap();
    }
    let (published, listening) = (members.listening[behind].to_string(), free_addresses(1)[0].to_string());
    let member = members.builder(behind).listen(listening).advertise(&published).open().unwrap();
    let reported = format!("needs a snapshot, but cannot be reached at its address, {published}: ");
    let reports =
        || stores.iter().any(|store| store.status().problems.iter().any(|it| it.contains(&reported)));
    wait_until("the leader reports the address", reports);
    drop(member);

    // At its address, the member catches up, and the problem is over.
    let member = members.open(behind);
    wait_until("the member has all writes", || member.get("/2").is_ok());
    wait_until("the problem is over", || !reports());
}
